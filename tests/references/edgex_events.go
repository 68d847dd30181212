// Prints events as EdgeX encodes them, one hexadecimal message per line: bare, in a request and in an envelope, as JSON and CBOR.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"

	"github.com/edgexfoundry/go-mod-core-contracts/v4/common"
	"github.com/edgexfoundry/go-mod-core-contracts/v4/dtos"
	"github.com/edgexfoundry/go-mod-core-contracts/v4/dtos/requests"
	"github.com/edgexfoundry/go-mod-messaging/v4/pkg/types"
	"github.com/fxamacker/cbor/v2"
)

func main() {
	event := dtos.NewEvent("profile", "pump-1", "all")
	event.Tags = dtos.Tags{"hall": "north"}
	for _, reading := range []struct {
		valueType string
		value     any
	}{
		{"Bool", true}, {"String", "größer \"1\""}, {"Int8", int8(-128)}, {"Int64", int64(-1 << 53)}, {"Uint32", uint32(1<<32 - 1)},
		{"Float32", float32(21.5)}, {"Float64", -1.25e-7}, {"Int16Array", []int16{-1, 2}}, {"Float64Array", []float64{0.5, -2}},
	} {
		if err := event.AddSimpleReading(reading.valueType, reading.valueType, reading.value); err != nil {
			panic(err)
		}
	}
	event.AddBinaryReading("Binary", []byte{0, 255, 7}, "image/jpeg")
	event.AddObjectReading("Object", map[string]any{"x": 1})
	event.AddNullReading("Null", "Float64")
	for at := range event.Readings {
		event.Readings[at].Origin = 1773471540123456789
	}
	request := requests.NewAddEventRequest(event)
	messages := []any{event, request}
	for _, variable := range []string{"NONE", "EDGEX_MSG_BASE64_PAYLOAD"} {
		os.Setenv(variable, "true")
		for _, contentType := range []string{common.ContentTypeJSON, common.ContentTypeCBOR} {
			messages = append(messages, types.NewMessageEnvelope(request, context.WithValue(context.Background(), common.ContentType, contentType)))
		}
		os.Unsetenv(variable)
	}
	for _, message := range messages {
		for _, marshal := range []func(any) ([]byte, error){json.Marshal, cbor.Marshal} {
			encoded, err := marshal(message)
			if err != nil {
				panic(err)
			}
			fmt.Printf("%x\n", encoded)
		}
	}
}
