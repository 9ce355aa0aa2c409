"""Objects over HTTP and JSON, for clients without liferaft: an ASGI app with an OpenAPI document.

The package needs `liferaft[http]`.

    gateway         Gateway: the Starlette app. Reads the request, sends the response
    guard           OriginGuard: refuses requests that web pages of other sites cause
    listener        Listener: accepts connections for uvicorn, and limits unfinished requests
    route           Route: one method. JSON to arguments, the call, the result to JSON
    actor_route     ActorRoute: a method of actors, called by key or sent as a message
    idempotency     executes a repeated request once, with a session of the cluster
    problems        exceptions as error responses (RFC 9457)
    media_types     the types of the files of the dashboard and the playground
    openapi         the OpenAPI 3.1 document
    dashboard       Dashboard: the operator's web page, another ASGI app
"""

try:
    from liferaft.http.gateway import Gateway
except ModuleNotFoundError as error:
    error.add_note("liferaft.http needs an extra: pip install 'liferaft[http]'")
    raise

__all__ = ["Gateway"]
