"""The main types of two clients for language models come back equal on each path."""

from datetime import UTC, datetime
from typing import Any
from unittest import mock

import pydantic
import pytest
from google.genai import types as genai
from pydantic_ai import messages as ai
from pydantic_ai.usage import RequestUsage

import liferaft
from liferaft.recipes.helpers.values import Values
from liferaft.serialization.types.custom import CODECS
from liferaft.serialization.values import ValueCodec
from tests.real_models.test_real_models import (
    actor,
    exactly,
    gateway,
    replicated,
    served,
)

PNG = b"\x89PNG\r\n\x1a\n" + bytes(range(256))
NOON = datetime(2027, 1, 8, 12, 0, 1, 250_000, tzinfo=UTC)

Messages: Any = list[ai.ModelMessage]
MESSAGES: list[ai.ModelMessage] = [
    ai.ModelRequest(
        [
            ai.SystemPromptPart("You plan trips.", timestamp=NOON),
            ai.UserPromptPart(
                [
                    "What is the weather at this place?",
                    ai.BinaryContent(PNG, media_type="image/png"),
                    ai.ImageUrl("https://example.org/bridge.jpg"),
                    ai.StructuredContent({"days": 2}, tag="trip"),
                ],
                timestamp=NOON,
            ),
        ],
        instructions="Be brief.",
    ),
    ai.ModelResponse(
        [
            ai.ThinkingPart("That is the Charles Bridge.", signature="c2ln"),
            ai.ToolCallPart("weather", {"city": "Prague", "days": [1, 2]}, "call_1"),
            ai.ToolCallPart("trains", '{"to": 5}', "call_2"),
        ],
        usage=RequestUsage(input_tokens=812, output_tokens=47, details={"reasoning": 20}),
        model_name="a-model",
        timestamp=NOON,
        provider_details={"finish_reason": "tool_calls"},
    ),
    ai.ModelRequest(
        [
            ai.ToolReturnPart("weather", {"celsius": [-1.5, 2], "wind": None}, "call_1"),
            ai.RetryFeedbackPart(
                [{"type": "string_type", "loc": ("to",), "msg": "Not a string", "input": 5}],
                retry=ai.RetryInfo(cause="validation_error"),
            ),
        ]
    ),
    ai.ModelResponse([ai.TextPart("Take a coat: −1.5 °C.")], finish_reason="stop"),  # noqa: RUF001
]

RESPONSE = genai.GenerateContentResponse(
    candidates=[
        genai.Candidate(
            content=genai.Content(
                role="model",
                parts=[
                    genai.Part(text="That is Prague.", thought=True, thought_signature=b"\x00\xff"),
                    genai.Part.from_function_call(name="weather", args={"city": "Prague"}),
                    genai.Part.from_bytes(data=PNG, mime_type="image/png"),
                ],
            ),
            finish_reason=genai.FinishReason.STOP,
            avg_logprobs=-0.25,
            safety_ratings=[
                genai.SafetyRating(
                    category=genai.HarmCategory.HARM_CATEGORY_HARASSMENT,
                    probability=genai.HarmProbability.NEGLIGIBLE,
                )
            ],
        )
    ],
    automatic_function_calling_history=[
        genai.Content(
            role="user",
            parts=[genai.Part.from_function_response(name="weather", response={"celsius": -1.5})],
        )
    ],
    usage_metadata=genai.GenerateContentResponseUsageMetadata(
        prompt_token_count=812,
        total_token_count=859,
        prompt_tokens_details=[
            genai.ModalityTokenCount(modality=genai.MediaModality.IMAGE, token_count=258)
        ],
    ),
    sdk_http_response=genai.HttpResponse(headers={"content-type": "application/json"}),
    create_time=NOON,
    model_version="a-model",
)


class Chat(pydantic.BaseModel):
    """A replicated state may have `Any` only inside a model."""

    messages: Messages


class Recipe(pydantic.BaseModel):
    name: str


def job(cls: Any, values: list[Any]) -> None:
    codec: Values = Values(cls)

    assert exactly(values) == exactly([codec.decode(codec.encode(each), 1) for each in values])


@pytest.mark.parametrize("way", [served, actor, job])
def test_the_messages_of_pydantic_ai_come_back_equal(way: Any) -> None:
    way(Messages, [MESSAGES])


def test_the_gateway_takes_the_messages_but_cannot_run_their_serializers() -> None:
    with pytest.raises(AssertionError, match=r"Desk\.every is left out"):
        gateway(Messages, [MESSAGES])


def test_a_replicated_class_stores_the_messages_in_a_model_as_the_error_advises() -> None:
    with pytest.raises(liferaft.ConfigurationError, match="pydantic model"):
        replicated(Messages, [MESSAGES])

    replicated(Chat, [Chat(messages=MESSAGES)])


def test_a_codec_restores_the_subclass_that_validation_gives_an_image() -> None:
    chat = Chat.model_validate_json(Chat(messages=MESSAGES[:1]).model_dump_json())

    def encode(content: ai.BinaryContent) -> tuple[bytes, str]:
        return content.data, content.media_type

    def decode(pair: tuple[bytes, str]) -> ai.BinaryContent:
        return ai.BinaryContent.narrow_type(ai.BinaryContent(pair[0], media_type=pair[1]))

    with pytest.raises(liferaft.BadInput, match=r"`BinaryContent` with a liferaft\.codec"):
        job(Chat, [chat])
    with mock.patch.dict(CODECS):
        liferaft.codec(ai.BinaryContent, encode, decode)
        job(Chat, [chat])


@pytest.mark.parametrize("way", [served, replicated, actor, job, gateway])
def test_the_response_of_google_genai_comes_back_equal(way: Any) -> None:
    way(genai.GenerateContentResponse, [RESPONSE])


def test_a_response_with_a_parsed_model_is_refused() -> None:
    parsed = RESPONSE.model_copy(update={"parsed": Recipe(name="tea")})

    with pytest.raises(ValueError, match=r"GenerateContentResponse\.parsed: .*liferaft\.codec"):
        ValueCodec(genai.GenerateContentResponse).pack(parsed)
