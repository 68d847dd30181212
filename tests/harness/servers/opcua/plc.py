"""A PLC on asyncua whose node Counters/N0 keeps counting: python3 plc.py DIRECTORY PORT. It listens on loopback only."""

import asyncio
import itertools
import os
import ssl
import sys
from datetime import UTC, datetime
from pathlib import Path

import asyncua
from asyncua.crypto import cert_gen
from asyncua.server.subscription_service import SubscriptionService

URI = "urn:localhost:asyncua"
LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


def silence_transferred_subscriptions() -> None:
    """Accepts transfers, but then publishes nothing, as asyncua 2 does."""
    transfer = SubscriptionService.transfer_subscriptions

    async def transfer_silently(*arguments, **options):
        return await transfer(*arguments, **options | {"request_callback": lambda _: None})

    SubscriptionService.transfer_subscriptions = transfer_silently


async def serve(directory: Path, port: int) -> None:
    key = directory / "key.pem"
    certificate = directory / "server.der"
    await cert_gen.setup_self_signed_certificate(key, certificate, URI, "localhost", [], {})
    (directory / "server.pem").write_text(ssl.DER_cert_to_PEM_cert(certificate.read_bytes()))

    server = asyncua.Server()
    await server.init()
    await server.set_application_uri(URI)
    await server.load_certificate(certificate)
    await server.load_private_key(key)
    server.set_endpoint(f"opc.tcp://127.0.0.1:{port}")
    server.set_security_policy([asyncua.ua.SecurityPolicyType.Basic256Sha256_SignAndEncrypt])

    namespace = await server.register_namespace("urn:plant")
    folder = await server.nodes.objects.add_folder(namespace, "Counters")
    counter = await folder.add_variable(namespace, "N0", 0.0)
    old = await server.nodes.objects.add_variable(namespace, "Old", 0.0)
    one = asyncua.ua.Variant(1.0, asyncua.ua.VariantType.Double)
    old_value = asyncua.ua.DataValue(one, SourceTimestamp=LONG_AGO, ServerTimestamp=LONG_AGO)
    await server.write_attribute_value(old.nodeid, old_value)

    async with server:
        print("ready", flush=True)
        for value in itertools.count(1):
            await asyncio.sleep(0.05)
            await counter.write_value(float(value))


if __name__ == "__main__":
    if "SILENT_AFTER_TRANSFER" in os.environ:
        silence_transferred_subscriptions()
    asyncio.run(serve(Path(sys.argv[1]), int(sys.argv[2])))
