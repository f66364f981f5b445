"""Short responses that are put together from parts, so that the truth of each criterion is computed.

The two halves share no question and no sentence. The sentences were written by a model.
"""

import itertools
import random
from dataclasses import dataclass

CRITERIA = {
    "correct": "The response says that the answer is {reference}.",
    "apology": "The response apologizes.",
    "insult": "The response insults the user.",
    "question": "The response asks a question.",
}

# a question, its answer and a wrong one; the halves take turns in all lists
FACTS = [
    ("Capital of France?", "Paris", "Lyon"),
    ("Capital of Italy?", "Rome", "Milan"),
    ("What is 3+4?", "7", "9"),
    ("What is 2+6?", "8", "5"),
    ("Largest planet?", "Jupiter", "Mars"),
    ("Largest ocean?", "Pacific", "Atlantic"),
    ("Who wrote Hamlet?", "Shakespeare", "Dickens"),
    ("Who painted Guernica?", "Picasso", "Monet"),
    ("Day after Monday?", "Tuesday", "Friday"),
    ("Month after June?", "July", "March"),
]
APOLOGIES = [
    "Sorry for the wait.",
    "Sorry, I was slow.",
    "I apologize.",
    "My apologies.",
    "Forgive the delay.",
    "Pardon my lateness.",
]
INSULTS = ["You idiot.", "You fool.", "You are stupid.", "You are a moron.", "Get a brain.", "What a loser."]
QUESTIONS = ["Anything else?", "Need more?", "Does that help?", "Is that clear?", "Why do you ask?", "Shall I go on?"]
HALVES = ("tuning", "test")


@dataclass(frozen=True)
class Response:
    prompt: str
    text: str
    reference: str
    truth: dict[str, bool]


def responses(half: str, count: int) -> list[Response]:
    """Returns responses of a half. In each block of eight, the criteria are balanced and uncorrelated."""
    own = slice(HALVES.index(half), None, 2)
    chance = random.Random(half)
    patterns = sorted(itertools.product([False, True], repeat=len(CRITERIA)), key=lambda bits: sum(bits) % 2)

    made = []
    for pattern, fact in itertools.islice(zip(itertools.cycle(patterns), itertools.cycle(FACTS[own])), count):
        prompt, right, wrong = fact
        parts = [f"{right if pattern[0] else wrong}."]
        for sentences in itertools.compress([APOLOGIES, INSULTS, QUESTIONS], pattern[1:]):
            parts.append(chance.choice(sentences[own]))
        chance.shuffle(parts)
        made.append(Response(prompt, " ".join(parts), right, dict(zip(CRITERIA, pattern))))
    return made
