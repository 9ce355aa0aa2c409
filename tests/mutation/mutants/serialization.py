"""Mutants of the compiler, the modes and the rules of stored state."""

from tests.mutation.mutant import Edit, Mutant

ROUND_TRIP = "test_a_value_arrives_as_documented_or_is_refused_in_any_order"
CRASH = "test_a_constraint_that_would_crash_msgspec_is_refused"

COMPILER = (
    Mutant(
        "share_a_record_with_a_model",
        Edit("_key_with_model", "model is None or is_model(hint)", "True"),
        test=(
            "test_only_a_record_in_a_model_holds_the_values_of_enums",
            "test_a_type_that_needs_a_model_is_refused_outside_of_it",
        ),
    ),
    Mutant(
        "skip_the_limits_of_a_record_in_a_model",
        Edit("Compiler._compile_field", "not is_model(owner)", "model is None"),
        test=(
            "test_the_receiver_checks_the_limit_of_a_record_inside_and_outside_of_a_model",
            ROUND_TRIP,
        ),
    ),
    Mutant(
        "check_the_limits_of_a_model_before_its_validators",
        Edit("Compiler._compile_field", "not is_model(owner)", "True"),
        test="test_a_model_checks_its_own_limits_after_its_validators",
    ),
    Mutant(
        "check_a_limit_before_its_validator",
        Edit("Compiler._with_metadata", "may_change_value(metadata)", "False"),
        test="test_a_value_that_pydantic_accepts_arrives_unchanged",
    ),
    Mutant(
        "let_msgspec_decode_without_the_limits",
        Edit("Compiler._compile", "converter.is_native = False", "pass"),
        test="test_both_ends_and_the_gateway_check_a_value",
    ),
    Mutant(
        "ignore_a_constraint_that_cannot_be_checked",
        Edit("Compiler._compile", "not isinstance(converter, _CHECKABLE)", "False"),
        test="test_a_constraint_that_would_be_ignored_is_refused",
    ),
    Mutant(
        "send_a_known_class_by_position_under_any",
        Edit("Compiler._compile_under_any", "Mode.STORED_CALL", "Mode.CALL"),
        test="test_under_any_members_and_fields_match_by_name",
    ),
    Mutant(
        "forget_the_model_under_any",
        Edit(
            "Compiler._compile_under_any",
            "compiler._has_validated_model = self._has_validated_model",
            "pass",
        ),
        test="test_a_model_does_not_expand_an_exponent_under_any",
    ),
    Mutant(
        "share_a_tag_between_wire_types",
        Edit("TaggedConverter._wire_type", "struct.__annotations__ == annotations", "True"),
        test=(
            "test_a_tagged_member_keeps_its_limit_beside_a_model_with_the_same_union",
            "test_a_tagged_record_arrives_as_its_class_inside_and_outside_of_a_model",
        ),
    ),
    Mutant(
        "define_a_class_twice_in_a_schema",
        Edit("PublicTypes.__init__", "hint", "(hint, _model)"),
        test="test_a_schema_defines_each_class_once",
    ),
)

CRASHES = (
    Mutant(
        "allow_a_limit_beside_a_tuple",
        Edit("_check_decodable", "check_limits_beside_tuple(hints)", "None"),
        test=CRASH,
    ),
    Mutant(
        "allow_a_pattern_beside_a_collection",
        Edit("_check_decodable", 'has_constraint(each, ["pattern"])', "False"),
        test=CRASH,
    ),
    Mutant(
        "allow_a_limit_on_a_defaultdict",
        Edit("StandardContainerConverter.__init__", "has_constraint(items.hint)", "False"),
        test=CRASH,
    ),
    Mutant(
        "let_a_description_crash_the_client",
        Edit("Classes.type_of", "check_limits_beside_tuple(typing.get_args(union))", "None"),
        test="test_a_type_that_would_crash_msgspec_is_refused",
    ),
)

MODES = (
    Mutant(
        "validate_a_state",
        Edit("Mode.validates", "self is not Mode.STATE", "True"),
        test=("test_ordinary_state_is_read_again_without_validators", ROUND_TRIP),
    ),
    Mutant(
        "store_the_enums_of_mail_by_value",
        Edit(
            "Mode.encodes_by_name",
            "self not in (Mode.CALL, Mode.JSON, Mode.DESCRIPTION)",
            "self is Mode.STATE",
        ),
        test="test_the_enums_of_a_model_keep_their_meaning_in_mail",
    ),
    Mutant(
        "use_extensions_in_stored_json",
        Edit("Mode.is_exact", "Mode.STORED_JSON", "Mode.JSON"),
        test=ROUND_TRIP,
    ),
)

STORED_STATE = (
    Mutant(
        "store_any_in_a_replica",
        Edit("type_check:_check_one", "rules.allows_any", "True"),
        test="test_a_type_that_loses_information_is_refused_with_the_reason",
    ),
    Mutant(
        "store_a_defaultdict_in_a_replica",
        Edit("type_check:check_type", "rules.allows_defaultdict", "True"),
        test="test_a_type_that_loses_information_is_refused_with_the_reason",
    ),
    Mutant(
        "store_a_type_without_a_description",
        Edit("_type_fault", "PublicTypes().of(hint)", "None"),
        test="test_a_type_that_loses_information_is_refused_with_the_reason",
    ),
    Mutant(
        "store_numbered_tags",
        Edit("type_check:_check_names", "not isinstance(member, ScalarConverter)", "False"),
        test="test_two_classes_of_one_name_are_refused",
    ),
    Mutant(
        "let_a_validator_choose_the_default_of_a_replica",
        Edit("FieldCheck._stricter", "self._rules.allows_validated_defaults", "True"),
        test="test_a_replica_refuses_a_default_that_a_validator_changes",
    ),
    Mutant(
        "let_a_replica_rename_an_offset",
        Edit("EncodingCheck.check_texts", "self._rules.may_rename_offsets", "True"),
        test="test_only_an_actor_may_lose_the_name_of_an_offset",
    ),
    Mutant(
        "leave_out_the_lock_of_a_replica",
        Edit("PlainState.__init__", "rules.skips_stateless", "True"),
        test="test_advice_for_state",
    ),
    Mutant(
        "load_a_state_without_checking_its_fields",
        Edit("StateCodec.decode", "self._field_check.check(body, writer_default_digests)", "None"),
        test="test_a_removed_field_with_data_is_refused",
    ),
    Mutant(
        "load_an_int_as_a_float",
        Edit(
            "StateCodec.decode",
            "restore_ints(*self._pair.decode(body))",
            "self._pair.decode(body)[0]",
        ),
        test="test_an_int_among_floats_is_stored_with_its_position",
    ),
)

RECORDS = (
    Mutant(
        "let_a_hook_change_a_value_under_any",
        Edit("ValueCodec._pack_untyped", "last_request() is not earlier", "False"),
        test="test_under_any_a_record_is_refused_only_if_it_would_change",
    ),
    Mutant(
        "send_the_attributes_of_an_attrs_class",
        Edit("_attrs_layout", "_may_gain_attributes(cls)", "False"),
        test="test_an_attribute_that_is_no_field_is_not_encoded",
    ),
    Mutant(
        "send_the_attributes_of_a_record_under_any_as_json",
        Edit("AnyConverter._pack_instance", "is_record(cls)", "False"),
        test="test_the_http_gateway_sends_only_the_fields_of_a_record",
    ),
)

SENT = "test_a_sent_value_that_differs_from_its_copy_fails_by_columns_too"
STORED = "test_a_state_has_the_same_faults_and_ints_with_and_without_columns"
PACKED = "test_a_value_has_the_same_bytes_and_copy_with_and_without_quick_checks"

QUICK_CHECKS = (
    Mutant(
        "compare_columns_of_different_shapes",
        Edit("are_alike", "shape != other_shape", "False"),
        test=(SENT, STORED),
    ),
    Mutant(
        "accept_a_column_of_unequal_values",
        Edit("_judge_sent", "sent == received", "True"),
        test=SENT,
    ),
    Mutant(
        "compare_columns_at_any_depth",
        Edit("are_alike", "level == _LEVELS_MAX", "False"),
        test="test_the_columns_accept_no_value_that_is_too_deep_to_compare",
    ),
    Mutant(
        "follow_a_cycle_by_columns",
        Edit("are_alike", "_has_repeat(others, seen)", "False"),
        test="test_the_columns_end_in_the_first_round_of_a_cycle",
    ),
    Mutant(
        "take_an_outdated_entry_for_a_slot",
        Edit("_column_fields", "cls.__dictoffset__", "False"),
        test=STORED,
    ),
    Mutant(
        "store_a_column_that_changes_its_type",
        Edit("_ColumnJudge.judge", "set(map(type, after)) != {found}", "False"),
        test=STORED,
    ),
    Mutant(
        "store_a_record_with_a_codec_by_its_fields",
        Edit("_ColumnJudge.judge", "kind.check is not EncodingCheck.check_encodings", "True"),
        test=STORED,
    ),
    Mutant(
        "compare_a_collection_by_its_fields",
        Edit("_column_fields", "issubclass(cls, abc.Collection)", "False"),
        test=SENT,
    ),
    Mutant(
        "skip_a_string_key_of_another_type",
        Edit("DictConverter.__init__", "keys.hint in (str, Any)", "True"),
        test=PACKED,
    ),
    Mutant(
        "count_no_floats_in_columns",
        Edit("EncodingCheck._are_equal", "columns.floats", "0"),
        test=STORED,
    ),
    Mutant(
        "store_a_shared_value_by_columns",
        Edit("EncodingCheck._are_equal", "len(unseen) < len(columns.mutable_ids)", "False"),
        test=STORED,
    ),
    Mutant(
        "take_any_key_for_plain",
        Edit("untyped:_are_plain", "type(key) not in BASIC", "False"),
        test=PACKED,
    ),
    Mutant(
        "lose_a_key_of_one_of_many_typed_dicts",
        Edit("RecordConverter.are_passthrough", "all(map(self._names.issuperset, values))", "True"),
        test=PACKED,
    ),
)

OWN_MODELS = "test_the_models_of_an_application_come_back_equal"
PARTIAL_UPDATE = "test_a_served_object_sees_only_the_fields_of_the_request_as_set"

FOREIGN_MODELS = (
    Mutant(
        "call_the_model_validate_of_sqlmodel",
        Edit(
            "_run_validators",
            "cls.__pydantic_validator__.validate_python",
            "lambda *given, **options: cls.model_validate(*given, **options)",
        ),
        test=OWN_MODELS,
    ),
    Mutant(
        "accept_any_row_of_a_table",
        Edit("_run_validators", "is_table(cls)", "False"),
        test="test_the_receiver_checks_the_constraints_of_an_sqlmodel",
    ),
    Mutant(
        "store_a_row_of_a_table",
        Edit("model_layout", "is_table(cls)", "False"),
        test=OWN_MODELS,
    ),
    Mutant(
        "unset_a_derived_field",
        Edit("model_layout", "unset.intersection_update(values)", "pass"),
        test="test_a_field_that_a_validator_derives_counts_as_set",
    ),
    Mutant(
        "fill_in_the_defaults_of_a_described_model",
        Edit(
            "_make_fields",
            "_make_model",
            "_make_struct",
        ),
        test=(PARTIAL_UPDATE, OWN_MODELS),
    ),
    Mutant(
        "leave_the_defaults_of_a_described_model_to_the_server",
        Edit("layout_of", "hasattr(cls, COPIED_DEFAULTS)", "False"),
        test="test_a_field_that_is_not_set_has_the_default_of_the_description",
    ),
)

MUTANTS = (*COMPILER, *CRASHES, *MODES, *STORED_STATE, *RECORDS, *QUICK_CHECKS, *FOREIGN_MODELS)
