"""Malicious clients against a server: `python -m tools.hostile`.

`attacks` has the attacks, `measure` compares the throughput of normal clients before and during an
attack. `python -m tools.hostile.web` attacks the listeners that speak HTTP.
"""
