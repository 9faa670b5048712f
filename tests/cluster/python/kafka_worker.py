"""A worker with the project's own client: python3 kafka_worker.py URL ROUNDS RECORDS

It takes the numbers below RECORDS from a bound queue, ROUNDS times over, and then answers.
"""

import sys

from millrace_client.sync import Client

URL, ROUNDS, RECORDS = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])


def main() -> None:
    found = []
    with Client(URL) as client:
        for order in client.consume("queue/default/billing", limit=ROUNDS * RECORDS):
            found.append(int(order.payload))
            order.accept()
        assert found == list(range(RECORDS)) * ROUNDS, found
        client.publish("topic/default/answers", "billed", key="customer-7")
    print("all good")


if __name__ == "__main__":
    main()
