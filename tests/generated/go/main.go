// Publishes, takes and acknowledges a job with the package api, which scripts/generated-clients.sh generates.
package main

import (
	"context"
	"log"
	"net/http"
	"os"

	"pubsub.dev/tests/generated/api"
)

const topic = "go"

type response interface {
	StatusCode() int
}

func succeeded[R response](response R, err error) R {
	if err != nil {
		log.Fatal(err)
	}
	if response.StatusCode() != http.StatusOK {
		log.Fatalf("%s", any(response))
	}
	return response
}

func main() {
	ctx := context.Background()
	client, err := api.NewClientWithResponses(os.Getenv("PUBSUB_BROKERS"))
	if err != nil {
		log.Fatal(err)
	}

	// A change must not reset the settings that it leaves out.
	altered := succeeded(client.AlterWithResponse(ctx, topic, nil, api.AlterJSONRequestBody{Partitions: new(int32(2))}))
	if config := altered.JSON200.Config.(map[string]any); config["value_format"] != "json" || config["retention_ms"] == nil {
		log.Fatalf("the topic has lost settings: %s", altered.Body)
	}

	var record api.PublishJSONBody
	if err := record.FromPublishRecord(api.PublishRecord{Value: "from Go"}); err != nil {
		log.Fatal(err)
	}
	succeeded(client.PublishWithResponse(ctx, topic, nil, api.PublishJSONRequestBody(record)))

	taken := succeeded(client.TakeWithResponse(ctx, api.TakeRequest{Topic: new(topic), GroupId: topic}))
	jobs := taken.JSON200.Records
	if len(jobs) != 1 || jobs[0].Value != "from Go" {
		log.Fatalf("unexpected jobs: %s", taken.Body)
	}
	succeeded(client.AckWithResponse(ctx, api.AckRequest{Topic: topic, GroupId: topic, Done: &[]string{jobs[0].Receipt}}))
}
