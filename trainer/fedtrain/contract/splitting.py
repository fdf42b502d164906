"""What `fedtrain init` asks of `fedtrain.recipes.splitting`, and its answer, both as JSON."""

from dataclasses import dataclass, field

BASE_CLAIM = "base"
"""The claim of a base model in a local folder, whose name no participant may therefore have."""
DATA_FOLDER, KEYS_FOLDER = "data", "rehearsal-keys"
TRAIN_FILE, TEST_FILE = "train.jsonl", "test.jsonl"
REQUEST_FILE, RESULT_FILE = "request.json", "result.json"
MAX_PARTICIPANTS = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class SplitRequest:
    """The flags of `fedtrain init`. `columns` has a name for each role, as `recipe.data.columns`,
    and `participants` counts only without `split_by`."""

    file: str
    test_files: list[str]
    columns: dict[str, str]
    split_by: str | None
    participants: int
    labels: list[str]
    max_labels: int
    multi_label: bool
    one_record_each: bool
    encoding: str | None
    is_rehearsal: bool


@dataclass(slots=True, kw_only=True)
class SplitShare:
    """A participant, its value in the column `split_by`, and its numbers of records."""

    name: str
    branch: str | None
    train: int = 0
    test: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class SplitResult:
    """What was written.

    Attributes:
        columns: The value of `recipe.data.columns` for the written files.
        labels: Each label's number of training records.
        answer_bytes: A length in UTF-8 that few answers of SFT exceed.
        shared_people: How many people have records at several participants.
        notes: Sentences on how the files were read, and on the records that were left out.
        roster: The fingerprint of a rehearsal's keys.
    """

    recipe: str
    columns: dict[str, str]
    labels: dict[str, int]
    multi_label: bool
    is_english: bool
    answer_bytes: int
    shared_people: int
    shares: list[SplitShare]
    notes: list[str] = field(default_factory=list)
    roster: str | None = None
