"""Finds the commands of a document by their section, and compares what they print with what the document shows."""

import re
import textwrap


class Page:
    def __init__(self, path):
        self.path = path
        with open(path, encoding="utf-8") as file:
            self.lines = file.read().splitlines()

    def section(self, heading):
        """The section below this heading, without those below deeper headings."""
        starts = [number for number, line in enumerate(self.lines) if line.lstrip("#") == f" {heading}"]
        if len(starts) != 1:
            raise Failure(f"{self.path} has {len(starts)} headings '{heading}'")
        lines, is_fenced = [], False
        for line in self.lines[starts[0] + 1 :]:
            is_fenced ^= line.lstrip().startswith("```")
            if line.startswith("#") and not is_fenced:
                break
            lines.append(line)
        return Section(f"{self.path}, {heading}", lines)


class Section:
    def __init__(self, name, lines):
        self.name = name
        self.blocks = []
        sentences, block = [], None
        for line in lines:
            if line.lstrip().startswith("```"):
                if block is not None:
                    self.blocks.append(textwrap.dedent("\n".join(block)))
                block = [] if block is None else None
            elif block is None:
                sentences.append(line)
            else:
                block.append(line)
        self.pieces = re.findall(r"`([^`]+)`", " ".join(sentences))

    def code(self, beginning):
        """The code in a sentence that begins like this."""
        found = {piece for piece in self.pieces if piece.startswith(beginning)}
        if len(found) != 1:
            raise Failure(f"{self.name}: {len(found)} commands in sentences begin with '{beginning}'")
        return found.pop()


class Failure(Exception):
    """A test failure, with a message for the user."""


def replace(text, changes):
    """Substitutes words in the text, as a reader adapts an example. The text must contain the old words."""
    for old, new in changes.items():
        if old not in text:
            raise Failure(f"the text does not contain '{old}' any more:\n{text}")
        text = text.replace(old, new)
    return text


def commands(block):
    """The commands of a block, each with the lines that it prints. Without prompts, the block is one command."""
    if not block.startswith("$ "):
        return [(block, [])]
    found = []
    for line in block.splitlines():
        if line.startswith("$ "):
            found.append((line[2:], []))
        else:
            found[-1][1].append(line)
    return found


def missing(expected, output):
    """The expected lines that the output does not contain. Numbers, ids, and yes or no may differ."""
    lines = [" ".join(line.split()) for line in output.splitlines()]
    return [line for line in expected if line and not any(pattern(line).fullmatch(other) for other in lines)]


def pattern(line):
    words = []
    for word in line.split():
        if re.fullmatch("[0-9a-f]{16}", word):
            words.append("[0-9a-f]+")
        elif word in ("yes", "no"):
            words.append("(yes|no)")
        elif word == "...":
            words.append(".*")
        else:
            words.append(re.sub("[0-9]+", "[0-9]+", re.escape(word)))
    return re.compile(" ".join(words))
