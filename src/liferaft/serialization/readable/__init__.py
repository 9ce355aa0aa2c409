"""JSON for people: the requests and responses of the HTTP gateway, and the command line.

No replay runs this package, and this JSON is never stored, so both may change freely. `Hidden` and
`Notes` are also part of the description of an interface, which older programs must still decode.

- `compilers`: add the converters of this package to those of `Compiler`
- `hiding`: the secrets, excluded fields and serializers that decide what a response shows
- `masks`: the converters that replace a secret by asterisks
- `open_models`: the converter of a pydantic model that allows extra fields
- `invalid_fields`: lists each invalid field of a request, for the status 422
- `notes`: the descriptions and limits of fields that the OpenAPI document shows
"""
