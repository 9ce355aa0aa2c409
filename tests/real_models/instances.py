"""Chooses records of other authors' packages, and makes random instances of them."""

import importlib
import random
from typing import Any

import attrs
import geojson_pydantic as geojson
import pydantic
from polyfactory.factories.attrs_factory import AttrsFactory
from polyfactory.factories.pydantic_factory import ModelFactory

SEED = 133
SOURCES = {"mcp.types": 70, "lsprotocol.types": 55, "tests.real_models.own_models": 20}
"""The modules, each with the largest number of its classes to try."""

# Random coordinates would not form closed rings, so the geometries have fixed instances.
_RING = [(0.0, 0.0), (4.5, 0.0), (4.5, 3.25, 100.0), (0.0, 0.0)]
_POINT = {"type": "Point", "coordinates": (12.5, 41.9)}
_LINE = {"type": "LineString", "coordinates": _RING[:2]}
_POLYGON = {"type": "Polygon", "coordinates": [_RING], "bbox": (0.0, 0.0, 4.5, 3.25)}
_FEATURE = {"type": "Feature", "geometry": _POLYGON, "properties": {"name": "a", "floors": 2}}
_Feature: Any = geojson.Feature[geojson.Point | geojson.Polygon, dict[str, Any]]
_GEOMETRIES: dict[Any, dict[str, Any]] = {
    geojson.Point: _POINT,
    geojson.MultiPoint: {"type": "MultiPoint", "coordinates": _RING},
    geojson.LineString: _LINE,
    geojson.MultiLineString: {"type": "MultiLineString", "coordinates": [_RING, _RING[:2]]},
    geojson.Polygon: _POLYGON,
    geojson.MultiPolygon: {"type": "MultiPolygon", "coordinates": [[_RING], [_RING]]},
    geojson.GeometryCollection: {"type": "GeometryCollection", "geometries": [_POINT, _LINE]},
    _Feature: _FEATURE,
    geojson.FeatureCollection[_Feature]: {"type": "FeatureCollection", "features": [_FEATURE]},
}

_PROVIDERS: dict[Any, Any] = {
    # polyfactory would fill `Any` with instances of `object`.
    Any: lambda: {"key": [1, "two", None, 2.5]},
    pydantic.FileUrl: lambda: "file:///srv/notes.txt",
}


class _Models(ModelFactory[Any]):
    __is_base_factory__ = True

    @classmethod
    def get_provider_map(cls) -> dict[Any, Any]:
        return super().get_provider_map() | _PROVIDERS


class _AttrsClasses(AttrsFactory[Any]):
    __is_base_factory__ = True

    @classmethod
    def get_provider_map(cls) -> dict[Any, Any]:
        return super().get_provider_map() | _PROVIDERS

    @classmethod
    def get_model_fields(cls) -> list[Any]:
        """Leave out each string that is a constant, because its validator allows no other."""
        constants = {each.name for each in attrs.fields(cls.__model__) if type(each.default) is str}
        return [each for each in super().get_model_fields() if each.name not in constants]


def chosen_classes() -> dict[str, Any]:
    """Return the same random choice of record classes in each run, by package and name."""
    chosen = {f"geojson.{each.__name__.partition('[')[0]}": each for each in _GEOMETRIES}
    for module, count in SOURCES.items():
        members = vars(importlib.import_module(module))
        names = sorted(name for name, each in members.items() if _is_record(each, name))
        package = module.removesuffix(".types").rpartition(".")[2]
        for name in sorted(random.Random(SEED).sample(names, min(count, len(names)))):
            chosen[f"{package}.{name}"] = members[name]
    return chosen


def _is_record(member: object, name: str) -> bool:
    """Return whether a member of a module is a record class that needs no type arguments."""
    if not isinstance(member, type) or member.__name__ != name:
        return False
    if getattr(member, "__parameters__", ()) or member.__module__.startswith(("pydantic.", "sql")):
        return False
    return issubclass(member, pydantic.BaseModel) or attrs.has(member)


def instances_of(cls: Any) -> list[Any]:
    """Return two random instances, and for a model also one with only its required fields."""
    if cls in _GEOMETRIES:
        return [cls(**_GEOMETRIES[cls])]
    is_model = issubclass(cls, pydantic.BaseModel)
    base: Any = _Models if is_model else _AttrsClasses
    base.seed_random(SEED)
    factory = base.create_factory(cls)
    instances = [factory.build(), factory.build()]
    if is_model and not issubclass(cls, pydantic.RootModel):
        fields = cls.model_fields.items()
        required = {each.alias or name: name for name, each in fields if each.is_required()}
        built = factory.build()
        instances.append(cls(**{key: getattr(built, name) for key, name in required.items()}))
    return instances
