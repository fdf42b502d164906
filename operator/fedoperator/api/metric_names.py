"""What a metric's name says about its direction. `TrainingSpec.less_is_better` has the rule."""

import re

from fedtrain.contract import MEMORIZATION_METRICS

_LOWER = "loss|perplexity|ppl|nll|cross_entropy|error(_rate)?|r?msl?e|mae|s?mape|wer|cer|ece|brier"
_HIGHER = (
    "acc|accuracy|accuracies|exact_match|f1|auc|auroc|auprc|precision|recall|sensitivity"
    "|specificity|dice|m?iou|mcc|r2|pearsonr?|spearmanr?|rouge(_?(l|lsum))?|(sacre)?bleu|chrf"
    "|meteor|bertscore|ndcg|mrr|map|reward"
)
_ENDING = "(_?[0-9]|_(at|score|macro|micro|weighted|fmeasure))*"
_NEGATION = re.compile("(^|_)(neg|negative|minus|inv|inverse|no|without)_|^1?_")


def normalize(name: str) -> str:
    """The name's words in lower case, joined by `_`: `val_ndcg_10` for `val/NDCG@10`."""
    return re.sub("[^a-z0-9]+", "_", name.lower()).rstrip("_")


def guess_less_is_better(name: str) -> bool | None:
    """The direction that a name suggests, or None if it is unknown or negated, like `neg_mse`."""
    if name in MEMORIZATION_METRICS:
        return True
    words = normalize(name)
    if not _NEGATION.search(words):
        for known, less in ((_LOWER, True), (_HIGHER, False)):
            if re.search(f"(^|_)({known}){_ENDING}$", words):
                return less
    return None
