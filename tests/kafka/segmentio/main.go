// segmentio BROKERS TOPIC GROUP: a member of a group, written with segmentio/kafka-go. It publishes the lines of standard input and
// prints the records that it is assigned. KAFKA_PASSWORD turns SASL on.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl"
	"github.com/segmentio/kafka-go/sasl/plain"
)

func main() {
	brokers, topic, group := strings.Split(os.Args[1], ","), os.Args[2], os.Args[3]
	var login sasl.Mechanism
	if password := os.Getenv("KAFKA_PASSWORD"); password != "" {
		login = plain.Mechanism{Username: "any", Password: password}
	}
	running, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		publish(&kafka.Writer{
			Addr:         kafka.TCP(brokers...),
			Topic:        topic,
			RequiredAcks: kafka.RequireAll,
			BatchSize:    1,
			Transport:    &kafka.Transport{SASL: login},
		})
	}()
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: brokers,
		Topic:   topic,
		GroupID: group,
		Dialer:  &kafka.Dialer{Timeout: 10 * time.Second, SASLMechanism: login},
	})
	for {
		// This also commits the record.
		message, err := reader.ReadMessage(running)
		if running.Err() != nil {
			break
		}
		if err != nil {
			log.Print(err)
			continue
		}
		fmt.Println(string(message.Value))
	}
	if err := reader.Close(); err != nil {
		log.Fatal(err)
	}
}

func publish(writer *kafka.Writer) {
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		if err := writer.WriteMessages(context.Background(), kafka.Message{Value: []byte(lines.Text())}); err != nil {
			log.Fatal(err)
		}
	}
}
