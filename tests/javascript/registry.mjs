// @kafkajs/confluent-schema-registry: registers, evolves, encodes and decodes with references in all three formats.
import assert from 'node:assert/strict'
import library from '@kafkajs/confluent-schema-registry'

const record = (name, ...fields) => JSON.stringify({ type: 'record', namespace: 'shop', name, fields })
const proto = (...lines) => ['syntax = "proto3";', 'package shop;', ...lines].join('\n')
const object = (id, properties) => JSON.stringify({ $id: `https://example.com/${id}`, type: 'object', properties, additionalProperties: false })
const item = { name: 'item', type: 'shop.Item' }
const formats = {
  AVRO: {
    name: 'shop.Item',
    item: record('Item', { name: 'sku', type: 'string' }),
    carts: [record('Cart', item), record('Cart', item, { name: 'n', type: 'int', default: 0 }), record('Cart', { name: 'item', type: 'int' })],
  },
  PROTOBUF: {
    name: 'item.proto',
    item: proto('message Item { string sku = 1; }'),
    carts: ['Item item = 1;', 'Item item = 1; int32 n = 2;', 'int32 item = 1;'].map(it => proto('import "item.proto";', `message Cart { ${it} }`)),
  },
  JSON: {
    name: 'https://example.com/item',
    item: object('item', { sku: { type: 'string' } }),
    carts: [{ item: { $ref: 'item' } }, { item: { $ref: 'item' }, n: { type: 'integer' } }, { item: { type: 'integer' } }].map(it => object('cart', it)),
  },
}

const connect = () => new library.SchemaRegistry({ host: process.argv[2] })
for (const [type, format] of Object.entries(formats)) {
  const items = `js-${type}-items`
  await connect().register({ type, schema: format.item }, { subject: items })
  const references = [{ name: format.name, subject: items, version: 1 }]
  const register = schema => connect().register({ type, schema, references }, { subject: `js-${type}-value` })
  const values = [{ item: { sku: 'a' } }, { item: { sku: 'b' }, n: 2 }]
  for (const [index, value] of values.entries()) {
    const { id } = await register(format.carts[index])
    assert.equal(await connect().getLatestSchemaId(`js-${type}-value`), id)
    const decoded = await connect().decode(await connect().encode(id, value))
    assert.deepEqual(JSON.parse(JSON.stringify(decoded)), value)
  }
  await assert.rejects(register(format.carts[2]), error => error.status === 409)
}
console.log('ok')
