"""Serves fixed registers with pymodbus: device.py DIRECTORY TCP_PORT RTU_OVER_TCP_PORT

DIRECTORY gets `port`, a link to the serial line, and `values.json`, with pymodbus's own decoding of the registers.
"""

import asyncio
import json
import os
import sys
import tty
from pathlib import Path

from pymodbus import FramerType
from pymodbus.client import ModbusTcpClient as Client
from pymodbus.server import ModbusSerialServer, ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

# The first eight are floats that mbpoll prints without rounding: two with the high word first, then two with the low word first.
NUMBERS = [0x4366, 0x8000, 0xC144, 0x0000, 0x8000, 0x4366, 0x0000, 0xC144, 0x4123, 0xC5D7, 0x89AB, 0x3DEF, 0xC0FE, 0x1234]
HOLDING = NUMBERS + [0xFFFF] * 4 + Client.convert_to_registers("Zähler 7", Client.DATATYPE.STRING) + [0]
INPUT = [register ^ 0x0101 for register in HOLDING]
COILS = [address % 3 == 0 for address in range(32)]
DISCRETE = [address % 5 < 2 for address in range(32)]
SQL_TYPES = {
    "int16": "SMALLINT",
    "uint16": "INT",
    "int32": "INT",
    "uint32": "BIGINT",
    "int64": "BIGINT",
    "uint64": "DECIMAL(20, 0)",
    "float32": "DOUBLE",
    "float64": "DOUBLE",
}


def decode_number(name: str, address: int, order: str) -> object:
    data_type = Client.DATATYPE[name.upper()]
    registers = HOLDING[address : address + data_type.value[1]]
    if order in ("BADC", "DCBA"):
        registers = [int.from_bytes(register.to_bytes(2, "big"), "little") for register in registers]
    return Client.convert_from_registers(registers, data_type, word_order="big" if order in ("ABCD", "BADC") else "little")


def list_values() -> list[dict[str, object]]:
    values = [
        (sql_type, f"holding:{address}:{name}", order, decode_number(name, address, order))
        for name, sql_type in SQL_TYPES.items()
        for address in ([8, 9] if name.startswith("float") else [9, 14])
        for order in ("ABCD", "CDAB", "BADC", "DCBA")
    ]
    values += [
        ("STRING", "holding:18:string:6", "CDAB", Client.convert_from_registers(HOLDING[18:], Client.DATATYPE.STRING)),
        ("ARRAY<INT>", "input:3:array:20", "DCBA", INPUT[3:23]),
        ("ARRAY<BOOLEAN>", "discrete:3:array:19", "DCBA", DISCRETE[3:22]),
        ("BOOLEAN", "coil:3", "DCBA", COILS[3]),
    ]
    return [dict(zip(("type", "register", "order", "value"), value, strict=True)) for value in values]


def create_null_modem() -> tuple[str, str]:
    """Returns the paths of two pseudo-terminals that are connected to each other."""
    left_master, left = os.openpty()
    right_master, right = os.openpty()
    tty.setraw(left)
    tty.setraw(right)

    loop = asyncio.get_running_loop()
    loop.add_reader(left_master, lambda: os.write(right_master, os.read(left_master, 4096)))
    loop.add_reader(right_master, lambda: os.write(left_master, os.read(right_master, 4096)))
    return os.ttyname(left), os.ttyname(right)


def create_device() -> SimDevice:
    bits = [[SimData(0, values=values, datatype=DataType.BITS)] for values in (COILS, DISCRETE)]
    registers = [[SimData(0, values=values, datatype=DataType.REGISTERS)] for values in (HOLDING, INPUT)]
    return SimDevice(1, simdata=tuple(bits + registers))


async def serve(directory: Path, tcp_port: int, rtu_port: int) -> None:
    server_end, client_end = create_null_modem()
    (directory / "port").symlink_to(client_end)
    (directory / "values.json").write_text(json.dumps(list_values()))

    servers = [
        ModbusTcpServer(create_device(), address=("127.0.0.1", tcp_port)),
        ModbusTcpServer(create_device(), address=("127.0.0.1", rtu_port), framer=FramerType.RTU),
        ModbusSerialServer(create_device(), port=server_end),
    ]
    for server in servers:
        await server.serve_forever(background=True)
    print("ready", flush=True)
    await asyncio.Event().wait()


asyncio.run(serve(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])))
