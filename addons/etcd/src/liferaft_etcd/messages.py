"""The Protocol Buffers messages of etcd's API, built at run time, and their JSON form.

The field numbers are those of rpc.proto, kv.proto, v3lock.proto and v3election.proto in etcd 3.5.
The types have a private descriptor pool, so they cannot collide with the generated types of an etcd
client in this process.
"""

import re
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from liferaft_etcd.errors import invalid

Message: TypeAlias = Any
"""An instance of one of the types in `pb`."""

_ENUMS: Final = {
    "EventType": "PUT DELETE",
    "SortOrder": "NONE ASCEND DESCEND",
    "SortTarget": "KEY VERSION CREATE MOD VALUE",
    "CompareResult": "EQUAL GREATER LESS NOT_EQUAL",
    "CompareTarget": "VERSION CREATE MOD VALUE LEASE",
    "FilterType": "NOPUT NODELETE",
    "AlarmAction": "GET ACTIVATE DEACTIVATE",
}

# Each field is "number name type". The suffix [] marks a repeated field, and ? one of the
# alternatives of which a message has at most one.
_MESSAGES: Final = {
    "Empty": "",
    "Header": "1 cluster_id uint64, 2 member_id uint64, 3 revision int64, 4 raft_term uint64",
    "HeaderResponse": "1 header Header",
    "KeyValue": """1 key bytes, 2 create_revision int64, 3 mod_revision int64, 4 version int64,
        5 value bytes, 6 lease int64""",
    # The service KV.
    "RangeRequest": """1 key bytes, 2 range_end bytes, 3 limit int64, 4 revision int64,
        5 sort_order SortOrder, 6 sort_target SortTarget, 7 serializable bool, 8 keys_only bool,
        9 count_only bool, 10 min_mod_revision int64, 11 max_mod_revision int64,
        12 min_create_revision int64, 13 max_create_revision int64""",
    "RangeResponse": "1 header Header, 2 kvs KeyValue[], 3 more bool, 4 count int64",
    "PutRequest": """1 key bytes, 2 value bytes, 3 lease int64, 4 prev_kv bool,
        5 ignore_value bool, 6 ignore_lease bool""",
    "PutResponse": "1 header Header, 2 prev_kv KeyValue",
    "DeleteRangeRequest": "1 key bytes, 2 range_end bytes, 3 prev_kv bool",
    "DeleteRangeResponse": "1 header Header, 2 deleted int64, 3 prev_kvs KeyValue[]",
    "RequestOp": """1 request_range RangeRequest?, 2 request_put PutRequest?,
        3 request_delete_range DeleteRangeRequest?, 4 request_txn TxnRequest?""",
    "ResponseOp": """1 response_range RangeResponse?, 2 response_put PutResponse?,
        3 response_delete_range DeleteRangeResponse?, 4 response_txn TxnResponse?""",
    "Compare": """1 result CompareResult, 2 target CompareTarget, 3 key bytes, 4 version int64?,
        5 create_revision int64?, 6 mod_revision int64?, 7 value bytes?, 8 lease int64?,
        64 range_end bytes""",
    "TxnRequest": "1 compare Compare[], 2 success RequestOp[], 3 failure RequestOp[]",
    "TxnResponse": "1 header Header, 2 succeeded bool, 3 responses ResponseOp[]",
    "CompactionRequest": "1 revision int64, 2 physical bool",
    # The service Watch.
    "WatchRequest": """1 create_request WatchCreateRequest?, 2 cancel_request WatchCancelRequest?,
        3 progress_request Empty?""",
    "WatchCreateRequest": """1 key bytes, 2 range_end bytes, 3 start_revision int64,
        4 progress_notify bool, 5 filters FilterType[], 6 prev_kv bool, 7 watch_id int64,
        8 fragment bool""",
    "WatchCancelRequest": "1 watch_id int64",
    "WatchResponse": """1 header Header, 2 watch_id int64, 3 created bool, 4 canceled bool,
        5 compact_revision int64, 6 cancel_reason string, 7 fragment bool, 11 events Event[]""",
    "Event": "1 type EventType, 2 kv KeyValue, 3 prev_kv KeyValue",
    # The service Lease.
    "LeaseID": "1 ID int64",
    "LeaseGrantRequest": "1 TTL int64, 2 ID int64",
    "LeaseResponse": "1 header Header, 2 ID int64, 3 TTL int64",
    "LeaseTimeToLiveRequest": "1 ID int64, 2 keys bool",
    "LeaseTimeToLiveResponse": """1 header Header, 2 ID int64, 3 TTL int64, 4 grantedTTL int64,
        5 keys bytes[]""",
    "LeaseLeasesResponse": "1 header Header, 2 leases LeaseID[]",
    # The services Cluster and Maintenance.
    "Member": """1 ID uint64, 2 name string, 3 peerURLs string[], 4 clientURLs string[],
        5 isLearner bool""",
    "MemberListResponse": "1 header Header, 2 members Member[]",
    "AlarmRequest": "1 action AlarmAction",
    "StatusResponse": """1 header Header, 2 version string, 3 dbSize int64, 4 leader uint64,
        5 raftIndex uint64, 6 raftTerm uint64, 7 raftAppliedIndex uint64, 8 errors string[],
        9 dbSizeInUse int64, 10 isLearner bool""",
    # The services Lock and Election.
    "LockRequest": "1 name bytes, 2 lease int64",
    "LockResponse": "1 header Header, 2 key bytes",
    "UnlockRequest": "1 key bytes",
    "LeaderKey": "1 name bytes, 2 key bytes, 3 rev int64, 4 lease int64",
    "CampaignRequest": "1 name bytes, 2 lease int64, 3 value bytes",
    "CampaignResponse": "1 header Header, 2 leader LeaderKey",
    "ProclaimRequest": "1 leader LeaderKey, 2 value bytes",
    "ResignRequest": "1 leader LeaderKey",
    "LeaderRequest": "1 name bytes",
    "LeaderResponse": "1 header Header, 2 kv KeyValue",
}

_BASE64: Final = re.compile(r"[A-Za-z0-9+/_-]*={0,2}")


def _build() -> SimpleNamespace:
    file = FileDescriptorProto(name="etcd.proto", syntax="proto3")
    for name, values in _ENUMS.items():
        # The values of an enum share the scope around it, so each enum gets a message as its scope.
        enum = file.message_type.add(name=name).enum_type.add(name="Enum")
        for index, value in enumerate(values.split()):
            enum.value.add(name=value, number=index)
    for name, fields in _MESSAGES.items():
        message = file.message_type.add(name=name)
        if "?" in fields:
            message.oneof_decl.add(name="choice")
        for text in filter(None, fields.split(",")):
            parts = re.fullmatch(r"(\d+) (\w+) (\w+)(\[\]|\?)?", text.strip())
            assert parts is not None, text
            number, label, kind, suffix = parts.groups()
            field = message.field.add(name=label, number=int(number))
            field.label = field.LABEL_REPEATED if suffix == "[]" else field.LABEL_OPTIONAL
            if suffix == "?":
                field.oneof_index = 0
            if kind in _ENUMS:
                field.type = field.TYPE_ENUM
                field.type_name = f".{kind}.Enum"
            elif kind in _MESSAGES:
                field.type = field.TYPE_MESSAGE
                field.type_name = f".{kind}"
            else:
                field.type = FieldDescriptorProto.Type.Value(f"TYPE_{kind.upper()}")
    types = DescriptorPool().AddSerializedFile(file.SerializeToString()).message_types_by_name
    return SimpleNamespace(
        **{name: message_factory.GetMessageClass(types[name]) for name in _MESSAGES}
    )


pb: Final[Any] = _build()
"""The message types by name, such as `pb.PutRequest`."""


def from_bytes(kind: Any, data: bytes) -> Message:
    """Decode a message. Raises `EtcdError`."""
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise invalid(f"the request is no valid {kind.__name__}") from error


def from_json(kind: Any, value: object) -> Message:
    """Convert decoded JSON to a message. Unknown fields are ignored. Raises `EtcdError`."""
    try:
        return json_format.ParseDict(_known(kind.DESCRIPTOR, value), kind())
    except (json_format.ParseError, ValueError, TypeError, OverflowError, RecursionError) as error:
        raise invalid(f"the request is no valid {kind.__name__}: {str(error)[:200]!a}") from error


def _known(descriptor: Any, value: object) -> dict[str, Any]:
    """Return the fields that the message type has, and check their base64.

    The library's option for unknown fields also ignores unknown values of enums, and its decoder
    skips characters that are not base64. Either would execute another request than the one meant.
    """
    if not isinstance(value, dict):
        raise TypeError(f"{descriptor.name} must be an object")
    known = {}
    for field in descriptor.fields:
        given = value.get(field.name, value.get(field.json_name))
        if given is None:
            continue
        if field.message_type and isinstance(given, list):
            given = [_known(field.message_type, each) for each in given]
        elif field.message_type:
            given = _known(field.message_type, given)
        elif field.type == field.TYPE_BYTES:
            given = re.sub(r"[\r\n]", "", given)  # The command base64 breaks long lines.
            if len(given) % 4 or not _BASE64.fullmatch(given):
                raise ValueError(f"{field.name} is not base64")
        elif not str(given).isascii():  # No request has a text field, and surrogates would fail.
            raise ValueError(f"{field.name} is neither a number nor a name")
        known[field.name] = given
    return known


def to_json(message: Message) -> dict[str, Any]:
    """Return a message as etcd's gateway does: without default values, and int64 as text."""
    return json_format.MessageToDict(message, preserving_proto_field_name=True)
