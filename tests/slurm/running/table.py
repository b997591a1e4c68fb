"""Reads the tables of cases, and judges the output of a case. It starts no process.

A table has any number of cases of this form:

    == NAME [alone] [slow]
    Bash commands, which can call the functions in prelude.sh
    ~ The subject of a row in the reference's table of differences
    - A line that only Slurm prints, in which ... matches any text
    + A line that only Rowen prints

Numbers from 300 to 999 in the output count as job IDs, and become JOB1, JOB2 and so on. Avoid them for other values.

An `alone` case has the cluster to itself. A `slow` case waits for a time limit, so it starts first. A line that starts
with `##` is a comment. The differences of the case named `any` can appear in every case, but need not appear.
"""

import difflib
import re
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True)
class Known:
    row: str
    line: str

    def matches(self, line: str) -> bool:
        return re.fullmatch(".*".join(map(re.escape, self.line.split("..."))), line.rstrip()) is not None


@dataclass
class Case:
    name: str
    flags: list[str]
    script: str = ""
    known: list[Known] = field(default_factory=list)


def read(path: Path) -> list[Case]:
    cases: list[Case] = []
    row = ""
    for line in path.read_text().splitlines():
        if line.startswith("== "):
            name, *flags = line.split()[1:]
            cases.append(Case(name, flags))
            row = ""
        elif line.startswith("~ "):
            row = line[2:]
        elif line.startswith(("- ", "+ ")) or line in ("-", "+"):
            cases[-1].known.append(Known(row, line))
        elif line and not line.startswith("##"):
            cases[-1].script += line + "\n"
    return cases


def rows(reference: str) -> set[str]:
    """The subjects in the table of differences."""
    section = reference.split("## Differences from Slurm")[1].split("\n## ")[0]
    return set(re.findall(r"^\| (.+?) \|", section, re.MULTILINE)) - {"Subject"}


def options(script: str) -> set[tuple[str, str]]:
    """The long options that a script passes to sbatch and srun. Each belongs to the closest command before it."""
    found = set()
    for line in script.splitlines():
        program = ""
        for word in re.findall(r"[\w-]+|[;|]", line):
            if word in ("sbatch", "SBATCH", "submit", "batch", "start", "srun"):
                program = "srun" if word == "srun" else "sbatch"
            elif word in (";", "|", "acct", "sacct", "salloc", "scancel", "scontrol", "squeue"):
                program = ""
            elif program and word.startswith("--"):
                found.add((program, word))
    return found


def differences(theirs: list[str], ours: list[str]) -> list[str]:
    lines = []
    for kind, start, end, our_start, our_end in difflib.SequenceMatcher(None, theirs, ours, False).get_opcodes():
        if kind != "equal":
            lines += [f"- {line}" for line in theirs[start:end]] + [f"+ {line}" for line in ours[our_start:our_end]]
    return lines


def problems(found: list[str], known: list[Known], optional: list[Known]) -> list[str]:
    """The differences that are not known, and the known differences that no longer occur."""
    unknown = [line for line in found if not any(one.matches(line) for one in known + optional)]
    return unknown + [f"no longer differs: {one.line}" for one in known if not any(map(one.matches, found))]


def check_itself() -> None:
    """Gives the judge each kind of fault to find."""
    known = [Known("Row", "- a=..."), Known("Row", "+ a=2")]
    assert problems(differences(["a=1", "b"], ["a=2", "b"]), known, []) == []
    assert problems(differences(["a=1", "b"], ["a=3", "b"]), known, []) == ["+ a=3", "no longer differs: + a=2"]
    assert problems(differences(["a", "b"], ["b", "a"]), [], []) != []
    assert problems(differences(["a", "a"], ["a"]), [], known) == ["- a"]
    assert options("batch --hold 'srun --label x | sort --stable'") == {("sbatch", "--hold"), ("srun", "--label")}
