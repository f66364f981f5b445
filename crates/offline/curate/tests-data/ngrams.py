"""Random training prompts beside random evaluation prompts, and what plain Python says of them: python3 ngrams.py SEED COUNT N.

The first line has the evaluation prompts; each other line a training text, the words of the longest n-gram (N to 13, or N) that
it shares with any of them, and for each prompt that it shares N words in a row with, how many of the prompt's words these cover,
and how many it has.
"""
import json
import random
import re
import sys

VOCABULARY = "the of AND to In is it's you that He was for on are x a_b 42 7 Élan naïve ΣΟΦΟΣ İzmir 中文 Москва हिन्दी x\u0301y ½½ ß".split()
BETWEEN = [" "] * 12 + [", ", " - ", "\n", ". ", " “", "” ", " a ", "\t\t", "\u3000"]


def words(text):
    return re.findall(r"(?u)\b\w\w+\b", text.lower())


def ngrams(words, n):
    return [tuple(words[i : i + n]) for i in range(len(words) - n + 1)]


def covered(prompt, shared, n):
    places = {i + j for i, ngram in enumerate(ngrams(prompt, n)) if ngram in shared for j in range(n)}
    return len(places), len(prompt)


def text(parts):
    parts = [part.upper() if random.random() < 0.1 else part for part in parts]
    return "".join(part + random.choice(BETWEEN) for part in parts)


def main(seed, count, n):
    random.seed(seed)
    raw = [random.choices(VOCABULARY, k=random.randrange(60)) for _ in range(300)]
    # some say what others say
    raw += [random.choice(raw)[:20] + random.choices(VOCABULARY, k=5) for _ in range(100)]
    prompts = [text(parts) for parts in raw]
    print(json.dumps(prompts))
    prompts = [words(prompt) for prompt in prompts]
    holders = {}
    for number, prompt in enumerate(prompts):
        for ngram in ngrams(prompt, n):
            holders.setdefault(ngram, set()).add(number)
    lengths = range(n, max(13, n) + 1)
    known = {length: {ngram for prompt in prompts for ngram in ngrams(prompt, length)} for length in lengths}
    for _ in range(count):
        parts = random.choices(VOCABULARY, k=random.randrange(20))
        for _ in range(random.randrange(3)):
            source = random.choice(raw)
            start = random.randrange(len(source) + 1)
            parts += source[start : start + random.randrange(25)] + random.choices(VOCABULARY, k=random.randrange(8))
        training = text(parts)
        found = words(training)
        shared = [length for length in lengths if known[length].intersection(ngrams(found, length))]
        own = set(ngrams(found, n))
        pairs = {number for ngram in own for number in holders.get(ngram, ())}
        pairs = {number: covered(prompts[number], own, n) for number in sorted(pairs)}
        print(json.dumps([training, max(shared, default=0), pairs]))


main(*map(int, sys.argv[1:]))
