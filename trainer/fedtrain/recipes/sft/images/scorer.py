"""Generates the answers to prompts with images."""

from collections.abc import Sequence
from typing import Any, Protocol

from fedtrain.recipes.data.images import Image
from fedtrain.recipes.sft.generation import Generator
from fedtrain.recipes.sft.images.encoder import abridge
from fedtrain.recipes.sft.images.processor import Processor
from fedtrain.recipes.sft.prompt_cache import Ids, Inputs
from fedtrain.recipes.sft.questions import Prompt
from fedtrain.recipes.sft.scorer import AnswerScorer, ScoredModel


class _IdsWithImages(list[int]):
    images: Sequence[Image]


class _ImageGenerator(Generator):
    """Qwen's models give the tokens of an image positions in two dimensions, and remember for each
    row how that shifts the later ones. So they get one prompt at a time, and no positions."""

    def __init__(self, model: Any, max_new_tokens: int, processor: Processor) -> None:
        super().__init__(model, max_new_tokens, stops_early=True)
        self._processor = processor
        self.has_own_positions = "mm_token_type_ids" in self._arguments
        if self.has_own_positions:
            self._arguments = [name for name in self._arguments if name != "position_ids"]

    def begin(self, prompts: Sequence[Ids]) -> Inputs:
        inputs = super().begin(prompts)
        rows = [ids.images for ids in prompts if isinstance(ids, _IdsWithImages)]
        if not rows:  # A rank without prompts only takes part in the passes.
            return inputs
        pixels = {
            name: one.to(self._model.device) for name, one in self._processor.load(rows).items()
        }
        return inputs | pixels | self._processor.mark_tokens(inputs["input_ids"])


class _VisionModel(ScoredModel, Protocol):
    processor: Processor


class ImageScorer(AnswerScorer):
    recipe: _VisionModel

    def generate(
        self, prompts: Sequence[Prompt], *, tokens: int, size: int | None
    ) -> list[list[int]]:
        assert self._limit is not None, "only then is anything generated"
        processor, seeing = self.recipe.processor, {}
        for at, prompt in enumerate(prompts):
            if images := processor.select(prompt.ids, prompt.images):
                seeing[at] = _IdsWithImages(prompt.ids)
                seeing[at].images = images
        plain = [prompt for at, prompt in enumerate(prompts) if at not in seeing]
        for_text = iter(super().generate(plain, tokens=tokens, size=size))

        generator = _ImageGenerator(self.recipe.model, self._limit, processor)
        size = 1 if generator.has_own_positions else size
        for_images = iter(generator.generate(list(seeing.values()), tokens=tokens, size=size))
        return [next(for_images if at in seeing else for_text) for at in range(len(prompts))]

    def show_prompt(self, ids: Sequence[int]) -> str:
        return abridge(super().show_prompt(ids), self.recipe.tokenizer, self.recipe.processor)
