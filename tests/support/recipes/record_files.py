"""Writes records in the format of a file's extension."""

import csv
import json

import openpyxl
import pyarrow
import pyarrow.parquet


def write_records(path, records):
    rows = [list(records[0])]
    rows += [[None if cell is None else str(cell) for cell in one.values()] for one in records]
    if path.suffix == ".parquet":
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist(records), path)
    elif path.suffix == ".xlsx":
        book = openpyxl.Workbook()
        for row in rows:
            book.active.append(row)
        book.save(path)
    elif path.suffix == ".csv":
        with path.open("w", newline="") as file:
            csv.writer(file).writerows(rows)
    elif path.suffix == ".json":
        path.write_text(json.dumps({"data": records}))
    else:
        path.write_text("\n".join(map(json.dumps, records)))
    return path
