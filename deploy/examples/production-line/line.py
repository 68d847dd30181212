"""Simulates a press with a PLC (OPC UA) and an energy meter (Modbus TCP): line.py PLC_PORT METER_PORT WH_PER_PART START_FILE

Once START_FILE exists, the press makes 40 parts. It overheats at the 30th.
"""

import asyncio
import itertools
import sys
from dataclasses import dataclass
from pathlib import Path

from asyncua import Server, ua  # type: ignore[import-not-found]
from pymodbus.server import ModbusTcpServer  # type: ignore[import-not-found]
from pymodbus.simulator import DataType, SimData, SimDevice  # type: ignore[import-not-found]

PARTS = 40
HOT_PART = 30
STEP_SECONDS = 0.25


@dataclass
class EnergyMeter:
    wh: int = 1_310_000

    async def serve(self, port: int) -> None:
        device = SimDevice(1, simdata=[SimData(100, values=0, datatype=DataType.UINT32)], action=self.update_registers)
        await ModbusTcpServer(device, address=("127.0.0.1", port)).serve_forever(background=True)

    async def update_registers(self, _code: int, _start: int, _address: int, _count: int, registers: list[int], _: None) -> None:
        registers[:2] = divmod(self.wh, 0x10000)


async def run_line(plc_port: int, meter_port: int, wh_per_part: int, start_file: Path) -> None:
    meter = EnergyMeter()
    await meter.serve(meter_port)

    plc = Server()
    await plc.init()
    plc.set_endpoint(f"opc.tcp://127.0.0.1:{plc_port}")
    plc.set_security_policy([ua.SecurityPolicyType.NoSecurity])
    namespace = await plc.register_namespace("urn:edgeflow:example")
    press = await plc.nodes.objects.add_object(namespace, "Press")
    counter = await press.add_variable(namespace, "Parts", 0)
    temperature = await press.add_variable(namespace, "Temperature", 60.0)
    await plc.start()
    print("ready", flush=True)

    parts = 0
    for step in itertools.count():
        if parts < PARTS and start_file.exists():
            parts += 1
            meter.wh += wh_per_part
            await counter.write_value(parts)
        await temperature.write_value(96.5 if parts == HOT_PART else 60 + step % 7 / 2)
        await asyncio.sleep(STEP_SECONDS)


asyncio.run(run_line(int(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), Path(sys.argv[4])))
