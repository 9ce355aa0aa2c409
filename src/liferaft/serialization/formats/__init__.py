"""What msgspec leaves to its users, in MessagePack, in JSON and in its errors.

- `nesting`: measures the depth of encoded data without decoding it
- `non_finite`: NaN and the infinities in JSON
- `library_errors`: the only module that reads the error texts of msgspec and pydantic
"""
