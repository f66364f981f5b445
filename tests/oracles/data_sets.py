"""Write Parquet files in the formats of the hub, and read those of `assay` with pyarrow.

data_sets.py write FOLDER   writes a file for each common format of preference data
data_sets.py read FILE      prints its rows as JSON Lines
"""

import json
import sys
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

ROWS = [
    {"id": i, "chosen": [{"content": f"What is {i} + {i}?", "role": "user"}, {"content": str(2 * i), "role": "assistant"}],
     "rejected": [{"content": f"What is {i} + {i}?", "role": "user"}, {"content": str(3 * i + 1), "role": "assistant"}]}
    for i in range(200)
]


def write(folder):
    turn = pa.struct([("content", pa.string()), ("role", pa.string())])
    turns = pa.schema([("id", pa.int64()), ("chosen", pa.list_(turn)), ("rejected", pa.list_(turn))])
    pairs = pa.Table.from_pylist(ROWS, schema=turns)
    pq.write_table(pairs, folder / "snappy.parquet", row_group_size=70)
    pq.write_table(pairs, folder / "zstd.parquet", compression="zstd", data_page_version="2.0", data_page_size=512)
    pq.write_table(pairs, folder / "gzip.parquet", compression="gzip", use_dictionary=False, column_encoding="PLAIN")

    large = pa.list_(pa.struct([("role", pa.dictionary(pa.int32(), pa.large_string())), ("content", pa.large_string())]))
    large = pa.schema([("id", pa.int32()), ("chosen", pa.large_list(large.value_type)), ("rejected", large)])
    pq.write_table(pa.Table.from_pylist(ROWS, schema=large), folder / "large.parquet", compression="none")

    texts = [{"id": row["id"], "prompt": row["chosen"][0]["content"], "chosen": row["chosen"][1]["content"],
              "rejected": row["rejected"][1]["content"], "messages": None, "when": pa.scalar(0, pa.timestamp("us")).as_py()}
             for row in ROWS]
    pq.write_table(pa.Table.from_pylist(texts), folder / "texts.parquet", row_group_size=1)

    # strings stored as binary, beside columns of types that are ignored
    kinds = {"id": pa.int64(), "prompt": pa.binary(), "chosen": pa.binary(), "rejected": pa.large_binary()}
    others = {"at": pa.time64("us"), "price": pa.decimal128(9, 2), "labels": pa.map_(pa.string(), pa.int8()), "raw": pa.binary()}
    values = {"at": 5, "price": Decimal("1.50"), "labels": [("a", 1)], "raw": b"\xff\x00"}
    rows = [{name: value.encode() if isinstance(value, str) else value for name, value in row.items() if name in kinds} | values
            for row in texts]
    for codec in ["lz4", "brotli"]:
        table = pa.Table.from_pylist(rows, schema=pa.schema([*kinds.items(), *others.items()]))
        pq.write_table(table, folder / f"{codec}.parquet", compression=codec)


def read(file):
    for row in pq.read_table(file).to_pylist():
        print(json.dumps(row))


if __name__ == "__main__":
    {"write": write, "read": read}[sys.argv[1]](Path(sys.argv[2]))
