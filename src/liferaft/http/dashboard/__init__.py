"""The operator's web page: health, nodes, charts, events, objects, actors and recipes of a cluster.

The dashboard is a client of the cluster. It uses `liferaft.AsyncMonitor` for the status, and
`liferaft.AsyncAdmin` for the state and for changes. It needs `liferaft[http]`.

    app        Dashboard: the Starlette app, its JSON under /api, and its permissions
    calls      the gateway for the operator's calls, and the texts of their errors
    history    asks the nodes once a second, computes rates, and keeps one hour
    objects    the hosted objects: their methods, and the contents of the recipes
    texts      shortens long stored texts, and finds the whole of one
    static/    the page. Browsers load these files as they are; `app.js` is the entry point
"""

try:
    from liferaft.http.dashboard.app import Dashboard
except ModuleNotFoundError as error:
    error.add_note("the dashboard needs an extra: pip install 'liferaft[http]'")
    raise

__all__ = ["Dashboard"]
