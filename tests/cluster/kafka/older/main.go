// Services whose clients send versions that Kafka 4 has dropped: client BROKER TOPIC
package main

import (
	"fmt"
	"log"
	"os"

	"github.com/Shopify/sarama"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func want[T comparable](found, wanted T) {
	if found != wanted {
		log.Panicf("want %v, not %v", wanted, found)
	}
}

func main() {
	broker, topic := os.Args[1], os.Args[2]
	versions := []sarama.KafkaVersion{sarama.V0_11_0_0, sarama.DefaultVersion, sarama.MaxVersion}
	for _, version := range versions {
		withSarama([]string{broker}, topic+"-"+version.String(), version)
	}
	withKafkaGo(broker, topic)
	fmt.Println("all good")
}
