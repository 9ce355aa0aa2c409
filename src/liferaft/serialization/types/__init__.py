"""What liferaft knows about annotations, and about the classes that are not records.

- `generics`: resolves strings, aliases and type variables
- `constraints`: the bounds, lengths and patterns in `Annotated`
- `standard_types`: the codecs of `Path`, `Fraction` and other simple types
- `standard_containers`: the encoded forms of `Counter`, `OrderedDict`, `deque` and `defaultdict`
- `custom`: the codecs that users register with `liferaft.codec`
- `arrays`, `array_types`: the encoded form of NumPy arrays, and their annotations

How to add a simple type, which is immutable and has no type arguments, such as `Fraction`:

1. Add a row to `STANDARD_CODECS` in `standard_types`: the class, a function that converts a value
   to a supported type, and a function that converts it back. That module has the conditions.
2. Add the type to the table "Standard types" in docs/reference/types.md, and a value to `EXAMPLES`
   in tests/serialization/test_standard_types.py. The tests there then try it as an annotation,
   under `Any`, as a key, in JSON and in a state. A sample in tests/fuzz/forged/samples.py lets the
   fuzzer forge it.
3. Describe its encoding in docs/reference/wire.md.
4. Keep what programs could already do with the type. Record each of these cases with the old code
   first, in a new file of tests/serialization/corpus, and let it pass afterwards:
   - Under `Any`, a command has met a refusal, or a user's class of the same name. Below a new
     feature level, `AnyConverter` must not know the type, and must not have it in its caches.
   - An optional field with the type was unsendable, which is part of its class's fingerprint.
   - In a pydantic model, the type may already work through pydantic's own encoding.
   - With a user's codec for the type, `STANDARD_CODECS` decides about its name in a type graph, and
     about its bytes in `replicated.state.digest`.

How to add a container, which has items with a type, as `deque[int]` does:

1. Give it an encoded form in `standard_containers`. The converters take that form from there.
2. Other modules walk through values themselves. Follow the checklist in `standard_containers`.
3. Follow the steps 2 to 4 above. The example covers only calls, so also extend
   tests/serialization/test_standard_containers.py, which tries states and descriptions.
"""
