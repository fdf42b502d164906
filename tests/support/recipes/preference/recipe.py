import torch
from fedtrain.recipes.preference.reader import PairReader
from torch.nn import functional
from transformers import AutoModelForCausalLM

from fedtrain.recipes.data import IGNORED, Encoded, Encoder, Row
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.data.encoding import describe_tokenizer
from fedtrain.recipes.training.loading import load_pretrained
from fedtrain.recipes.training.objective import Objective
from fedtrain.recipes.training.recipe import Recipe
from fedtrain.recipes.training.scorer import Scorer


class PairEncoder(Encoder):
    def describe(self):
        return describe_tokenizer(self.tokenizer)

    def rehearse(self):
        self.encode(["word"] * 3)

    def encode(self, example):
        prompt, *answers = (self.tokenizer.encode(text) for text in example)
        rows = [Row(prompt + ids, [IGNORED] * len(prompt) + ids) for ids in answers]
        return Encoded(rows=rows, key=example[0], content=example)

    def preview(self, record):
        yield "The chosen and the rejected answer:"
        yield from (self.tokenizer.decode(row["input_ids"]) for row in split_record(record))


def compute_margins(model, batch):
    """For each pair, how much likelier the chosen answer is, as a logarithm."""
    logits = model(input_ids=batch["input_ids"], attention_mask=batch["attention_mask"]).logits
    targets = batch["labels"][:, 1:]
    losses = functional.cross_entropy(logits[:, :-1].transpose(1, 2), targets, reduction="none")
    chosen, rejected = losses.sum(dim=1).view(-1, 2).T
    return rejected - chosen


class PairObjective(Objective):
    def count_targets(self, batch):
        is_chosen = torch.arange(len(batch["labels"])) % 2 == 0
        return is_chosen & (batch["labels"] != IGNORED).any(dim=1)

    def compute_losses(self, model, batch):
        losses = -functional.logsigmoid(self.recipe.settings.beta * compute_margins(model, batch))
        return losses.repeat_interleave(2) * self.count_targets(batch)


class PairScorer(Scorer):
    columns = ("margin",)

    def predict(self, batch):
        return compute_margins(self.recipe.model, batch).repeat_interleave(2).tolist()

    def count(self, totals, record, outputs):
        totals["right"] += outputs[0] > 0

    def summarize(self, totals, samples):
        return {"accuracy": totals["right"] / samples}

    def describe(self, case, record, outputs):
        return [outputs[0]]


class Preference(Recipe):
    reader_class, objective_class, scorer_class = PairReader, PairObjective, PairScorer

    def load_model(self, folder, *, rank, bf16):
        kind = "a causal language model"
        options = {"bf16": bf16, "frozen": False}
        return load_pretrained(AutoModelForCausalLM, folder, self.settings, kind, **options)[:2]

    def create_encoder(self, reader):
        return PairEncoder(reader, self.tokenizer)


RECIPE = Preference
