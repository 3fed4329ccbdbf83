// franz-go's sr: registers, evolves, reads and deletes schemas with references in all three formats.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"

	"github.com/twmb/franz-go/pkg/sr"
)

type format struct {
	kind                                        sr.SchemaType
	reference, item, first, second, conflicting string
}

var formats = []format{
	{
		sr.TypeAvro, "Item",
		`{"type":"record","name":"Item","fields":[{"name":"sku","type":"string"}]}`,
		`{"type":"record","name":"Cart","fields":[{"name":"item","type":"Item"}]}`,
		`{"type":"record","name":"Cart","fields":[{"name":"item","type":"Item"},{"name":"n","type":"int","default":0}]}`,
		`{"type":"record","name":"Cart","fields":[{"name":"item","type":"int"}]}`,
	},
	{
		sr.TypeProtobuf, "item.proto",
		`syntax = "proto3"; message Item { string sku = 1; }`,
		`syntax = "proto3"; import "item.proto"; message Cart { Item item = 1; }`,
		`syntax = "proto3"; import "item.proto"; message Cart { Item item = 1; int32 n = 2; }`,
		`syntax = "proto3"; import "item.proto"; message Cart { int32 item = 1; }`,
	},
	{
		sr.TypeJSON, "item.json",
		`{"type":"object","properties":{"sku":{"type":"string"}}}`,
		`{"type":"object","properties":{"item":{"$ref":"item.json"}},"additionalProperties":false}`,
		`{"type":"object","properties":{"item":{"$ref":"item.json"},"n":{"type":"integer"}},"additionalProperties":false}`,
		`{"type":"object","properties":{"item":{"type":"integer"}}}`,
	},
}

func main() {
	client := must(sr.NewClient(sr.URLs(os.Args[1])))
	for _, format := range formats {
		exercise(client, format)
	}
	fmt.Println("ok")
}

func exercise(client *sr.Client, format format) {
	ctx := context.Background()
	items := fmt.Sprintf("go/%v items", format.kind)
	carts := fmt.Sprintf("go-%v-value", format.kind)
	must(client.CreateSchema(ctx, items, sr.Schema{Schema: format.item, Type: format.kind}))
	cart := func(text string) sr.Schema {
		reference := sr.SchemaReference{Name: format.reference, Subject: items, Version: 1}
		return sr.Schema{Schema: text, Type: format.kind, References: []sr.SchemaReference{reference}}
	}
	first := must(client.CreateSchema(ctx, carts, cart(format.first)))
	second := must(client.CreateSchema(sr.WithParams(ctx, sr.Normalize), carts, cart(format.second)))
	equal(second.Version, 2)
	equal(must(client.SchemaByID(ctx, first.ID)), cart(format.first))
	equal(must(client.LookupSchema(ctx, carts, cart(format.first))).ID, first.ID)
	equal(must(client.SchemaByVersion(ctx, carts, -1)).ID, second.ID)
	equal(len(must(client.SchemaReferences(ctx, items, 1))), 2)
	equal(must(client.CheckCompatibility(ctx, carts, -1, cart(format.conflicting))).Is, false)
	_, err := client.CreateSchema(ctx, carts, cart(format.conflicting))
	equal(status(err), 409)
	_, err = client.DeleteSubject(ctx, items, sr.SoftDelete)
	equal(status(err), 422)

	equal(client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, carts)[0].Err, nil)
	equal(client.Compatibility(ctx, carts)[0].Level, sr.CompatNone)
	must(client.CreateSchema(ctx, carts, cart(format.conflicting)))
	equal(client.SetMode(ctx, sr.ModeReadOnly, carts)[0].Mode, sr.ModeReadOnly)
	equal(status(client.DeleteSchema(ctx, carts, 1, sr.SoftDelete)), 422)
	equal(client.ResetMode(ctx, carts)[0].Err, nil)
	equal(must(client.DeleteSubject(ctx, carts, sr.SoftDelete)), []int{1, 2, 3})
	equal(must(client.DeleteSubject(ctx, carts, sr.HardDelete)), []int{1, 2, 3})
	_, err = client.SchemaByID(ctx, first.ID)
	equal(status(err), 404)
}

func status(err error) int {
	var refusal *sr.ResponseError
	if !errors.As(err, &refusal) {
		panic(fmt.Sprintf("expected a refusal, and got %v", err))
	}
	return refusal.StatusCode
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal(got, want any) {
	if !reflect.DeepEqual(got, want) {
		panic(fmt.Sprintf("got %v, want %v", got, want))
	}
}
