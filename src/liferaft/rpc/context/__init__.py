"""The values that user code sets or reads around a call.

- `deadline`: the ambient deadline of all calls in a `with` block
- `cancellation`: tells a blocking method that its result is no longer needed
- `reads`: how up to date the reads of a cluster must be
- `call_chain`: which running calls have caused a call
- `django`: closes Django's old database connections around a blocking method
- `replica`: refuses clients in the code of a replicated class
- `user_code`: the error, with its traceback, for a module or constructor that fails
"""
