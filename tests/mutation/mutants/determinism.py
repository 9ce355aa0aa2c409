"""The checks of a replicated class for clocks, chance and state outside of `self`, switched off."""

from tests.mutation.mutant import Edit, Mutant

COMMAND = "test_a_command_is_refused_with_its_line_and_a_replacement"
REACHED = "test_the_code_that_a_command_reaches_is_checked_too"
DEFAULT = "test_a_clock_or_chance_as_the_default_of_a_stored_field_is_refused"
COUNTER = "test_a_counter_outside_of_the_object_is_refused"
CHANGED = "test_a_variable_that_a_command_has_changed_is_found"
REPLAY = "test_a_hook_that_reads_the_clock_loses_no_write_in_a_replay"
HOOK = "test_a_clock_in_a_hook_is_refused_with_its_line_and_must_move_into_the_command"
WARNING = "test_each_node_warns_once_of_a_changed_global_variable_and_stays_healthy"


def guard(name: str, function: str, old: str, new: str, test: str) -> Mutant:
    return Mutant(f"determinism_{name}", Edit(function, old, new), test=test)


MUTANTS = (
    guard(
        "accept_a_clock_without_its_time",
        "replacement_for",
        "argument_count >= each.arguments_min",
        "True",
        COMMAND,
    ),
    guard(
        "accept_numpy",
        "is_generator",
        "is_from_numpy or isinstance(value, random.Random)",
        "isinstance(value, random.Random)",
        REACHED,
    ),
    guard(
        "ignore_the_stored_records",
        "_check_stored_types",
        "check_deterministic(cls, stored)",
        "check_deterministic(cls)",
        DEFAULT,
    ),
    guard(
        "refuse_a_setting_as_a_default",
        "_varying_call",
        "replacement not in SETTINGS",
        "True",
        "test_other_defaults_of_a_stored_field_are_accepted",
    ),
    guard(
        "ignore_the_hooks_of_arguments",
        "_uses_of",
        "uses.follow_hooks(each, is_called=False)",
        "pass",
        REPLAY,
    ),
    guard(
        "ignore_the_hooks_of_created_records",
        "_Uses._follow_constructor",
        "self.follow_hooks(cls, is_called=True)",
        "pass",
        HOOK,
    ),
    guard(
        "ignore_an_argument_in_quotes",
        "fingerprint:walk_of",
        "argument_classes(cls)",
        "()",
        "test_the_limit_of_a_type_in_quotes_is_part_of_the_fingerprint",
    ),
    guard(
        "crash_with_a_forward_reference",
        "functions_of",
        "list(vars(cls).values())",
        "vars(cls).values()",
        "test_a_stored_model_may_name_a_later_one",
    ),
    guard(
        "accept_arguments_that_are_too_deep",
        "_argument_check",
        "is_deeper_than(memoryview(data), levels)",
        "False",
        "test_deeper_arguments_are_refused",
    ),
    guard(
        "ignore_the_tags_that_only_the_state_has",
        "_argument_check",
        "method.arguments.may_be_deeper_when_stored",
        "False",
        "test_deeper_arguments_are_refused",
    ),
    guard(
        "accept_a_global_counter",
        "_Uses.follow",
        "self._refuse_counter(counter, function)",
        "pass",
        COUNTER,
    ),
    guard(
        "accept_a_shared_iterator",
        "_Uses._use",
        "has_iterator(value, self._walk)",
        "False",
        COUNTER,
    ),
    guard(
        "ignore_changed_variables",
        "WatchedVariables._has_changed",
        "first != present",
        "False",
        CHANGED,
    ),
    guard(
        "warn_of_no_variable",
        "Comparison._compare",
        "self._report_variables(found.changed_variables)",
        "pass",
        WARNING,
    ),
    guard(
        "warn_at_each_comparison",
        "Comparison._report_variables",
        "self._reported_variables.add(name)",
        "pass",
        WARNING,
    ),
    Mutant(
        "store_a_record_with_a_cached_property",
        Edit("_check_stored_types", "check_no_cached_properties(codec)", "pass"),
        test="test_a_node_refuses_a_cached_property_of_a_stored_record",
    ),
)
