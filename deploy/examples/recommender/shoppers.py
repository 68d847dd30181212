"""Simulated shoppers: shoppers.py URL. Fails unless a new customer then gets proposals from the department of their clicks."""

import json
import random
import sys
import time
import urllib.request

DEPARTMENTS = {
    "Camping": ["Tent", "Sleeping bag", "Camp stove", "Head torch", "Backpack", "Water filter", "Compass"],
    "Coffee": ["Espresso beans", "Grinder", "Moka pot", "Milk frother", "Filter paper", "Kettle", "Cups"],
    "Cycling": ["Helmet", "Bike pump", "Inner tube", "Bike lock", "Rear light", "Chain oil", "Saddle"],
    "Garden": ["Spade", "Watering can", "Tomato seeds", "Gloves", "Pruner", "Flower pots", "Compost"],
}


def request(url: str, body: bytes | None = None) -> bytes:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, body, {"Content-Type": "application/json"}), timeout=30) as response:
        return bytes(response.read())


def click(shop: str, customer: str, item: str) -> tuple[list[str], float]:
    """Returns the proposals after a click, and the seconds until they were there."""
    start = time.monotonic()
    request(f"{shop}/clicks", json.dumps({"customer": customer, "item": item}).encode())
    while (found := json.loads(request(f"{shop}/proposals/{customer}"))).get("item") != item:
        if time.monotonic() - start > 120:
            sys.exit(f"{customer} gets no proposals")
        time.sleep(0.01)
    return found["items"], time.monotonic() - start


def main(shop: str) -> None:
    rng, everything = random.Random(1), [item for items in DEPARTMENTS.values() for item in items]
    clicks = []
    # Each shopper has one interest, and clicks any item in one of four cases.
    for number in range(2000):
        liked = rng.choice(list(DEPARTMENTS.values()))
        items = [rng.choice(liked if rng.random() < 0.75 else everything) for _ in range(rng.randint(2, 6))]
        clicks += [{"customer": f"shopper-{number}", "item": item} for item in items]
    request(f"{shop}/clicks", json.dumps(clicks).encode())
    # Each partition is read in order, so these clicks wait for the others.
    for number in range(1980, 2000):
        click(shop, f"shopper-{number}", f"Gift card {number}")
    for department, items in DEPARTMENTS.items():
        click(shop, department.lower(), items[0])
        proposed, seconds = click(shop, department.lower(), items[1])
        print(json.dumps({"clicked": items[:2], "proposed": proposed, "ms": round(1000 * seconds)}))
        if len(proposed) < 4 or not set(proposed) <= set(items[2:]):
            sys.exit(f"the proposals are not from {department}")


if __name__ == "__main__":
    main(sys.argv[1])
