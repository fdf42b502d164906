"""Finds the file of an image that a record names, without leaving the folders that may be read."""

from dataclasses import dataclass
from pathlib import Path
from typing import Self
from unicodedata import normalize

from fedtrain.common import file_status
from fedtrain.recipes.data import remedies
from fedtrain.recipes.data.images import BadImage
from fedtrain.recipes.data.options import DataOptions


@dataclass(frozen=True, slots=True)
class ImagePaths:
    """Where the records of one file have their images.

    Attributes:
        starts: The folders at which a path may start; the first that has the file wins.
        allowed: Nothing outside of these folders is opened, and no message tells what is there.
    """

    starts: tuple[Path, ...]
    allowed: tuple[Path, ...]

    @classmethod
    def for_file(cls, file: Path, folder: Path, options: DataOptions) -> Self:
        """For a `file` of records in the data `folder`.

        An image folder is the only start, so that no other file stands in for a missing one.
        """
        if options.local_image_folder:
            local = Path(options.local_image_folder)
            return cls((local,), (local, folder))
        if options.image_folder:
            return cls((folder / options.image_folder,), (folder,))
        return cls((file.parent, folder), (folder,))

    def find(self, name: str) -> Path:
        """The file's path without links. It opens nothing, and raises BadImage."""
        written = name.replace("\\", "/")  # as Windows writes it
        # A copy from macOS may spell an accent in another way than the record does.
        forms = dict.fromkeys([written, normalize("NFC", written), normalize("NFD", written)])
        try:
            allowed = [folder.resolve() for folder in self.allowed]
            paths = [(start / form).resolve() for start in self.starts for form in forms]
            inside = [path for path in paths if any(map(path.is_relative_to, allowed))]
            for path in inside:
                if file_status.is_file(path):
                    return path
        except (OSError, RuntimeError) as error:  # Python has the latter for a loop of links.
            raise BadImage(name, f"cannot be read ({type(error).__name__})") from None
        if not inside:
            remedy = "; name its folder with --image-folder"
            remedy = remedies.choose("", init=remedy, predict=remedy)
            raise BadImage(name, f"is outside of the data folder, by its path or by a link{remedy}")
        flag = "--image-folder"
        setting = remedies.choose("recipe.data.imageFolder", init=flag, predict=flag)
        raise BadImage(name, f"is missing; set {setting} to the folder at which its path starts")
