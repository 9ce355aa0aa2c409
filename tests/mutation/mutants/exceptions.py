"""Mutants of the guards for exceptions that keep their class without a declaration."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "send_the_private_attributes_of_an_exception",
        Edit("UndeclaredCodec._write_attributes", "not _is_public(name)", "False"),
        test="test_private_attributes_stay_in_the_server",
    ),
    Mutant(
        "send_the_attributes_of_a_library",
        Edit("UndeclaredCodec.extend", "any(map(self._is_own, classes))", "True"),
        test="test_an_imported_class_keeps_only_its_text",
    ),
    Mutant(
        "send_attributes_without_a_limit",
        Edit("UndeclaredCodec._write_attributes", "remaining_bytes -= size", "pass"),
        test="test_the_reply_is_bounded",
    ),
    Mutant(
        "let_a_server_choose_each_loaded_class",
        Edit("UndeclaredCodec._find", "self._is_imported(found)", "True"),
        test="test_a_forged_reply_cannot_choose_a_foreign_class",
    ),
    Mutant(
        "let_a_server_choose_a_misleading_class",
        Edit("UndeclaredCodec._find", "not _can_keep(found)", "False"),
        test="test_a_forged_reply_cannot_choose_a_foreign_class",
    ),
    Mutant(
        "run_a_module_to_find_a_class",
        Edit(
            "UndeclaredCodec._find",
            "getattr_static(found, part, None)",
            "getattr(found, part, None)",
        ),
        test="test_a_forged_reply_imports_nothing",
    ),
    Mutant(
        "show_the_default_of_an_attribute_that_stayed_in_the_server",
        Edit("UndeclaredCodec.extend", "_note_unsent(error, details)", "pass"),
        test="test_the_modules_outside_of_packages_are_one_application",
    ),
    Mutant(
        "count_the_standard_library_as_the_application",
        Edit("undeclared:_package_of", "name not in sys.stdlib_module_names", "True"),
        test="test_a_module_of_the_standard_library_is_no_part_of_a_flat_application",
    ),
    Mutant(
        "let_a_server_set_private_attributes",
        Edit("UndeclaredCodec._recreate", "_is_public(name)", "True"),
        test="test_a_forged_reply_sets_only_public_attributes",
    ),
    Mutant(
        "let_a_server_replace_methods",
        Edit("UndeclaredCodec._recreate", "is_state(cls, name)", "True"),
        test="test_a_forged_reply_sets_only_public_attributes",
    ),
    Mutant(
        "let_a_server_set_the_attributes_of_a_library",
        Edit("UndeclaredCodec._recreate", "self._is_own(cls)", "True"),
        test="test_a_forged_reply_sets_no_attribute_of_an_imported_class",
    ),
    Mutant(
        "accept_attributes_without_a_limit",
        Edit("UndeclaredCodec._recreate", "sent = {}", "pass"),
        test="test_huge_or_malformed_attributes_are_dropped",
    ),
    Mutant(
        "let_a_callback_choose_a_class",
        Edit("CallDriver._error_of", "self._calls.calls_back", "False"),
        test="test_a_callback_cannot_choose_a_class_in_the_server",
    ),
)
