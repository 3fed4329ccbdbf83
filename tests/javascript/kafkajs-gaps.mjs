// A reader for tests/conformance/gap_reading.py. kafkajs reads only as a member of a group, so each read has its own.
import kafkajs from 'kafkajs'

const [bootstrap, topic, ...reads] = process.argv.slice(2)
const kafka = new kafkajs.Kafka({ brokers: [bootstrap], logLevel: kafkajs.logLevel.ERROR })
for (const [number, read] of reads.entries()) {
  const [start, end, maxBytesPerPartition] = read.split(':').map(Number)
  const consumer = kafka.consumer({ groupId: `${topic}-${number}`, maxBytesPerPartition, maxWaitTimeInMs: 50 })
  const { promise, resolve } = Promise.withResolvers()
  await consumer.connect()
  await consumer.subscribe({ topics: [topic] })
  await consumer.run({
    eachMessage: async ({ message }) => {
      console.log(`${message.offset} ${message.key} ${message.value}`)
      if (Number(message.offset) + 1 >= end) resolve()
    }
  })
  consumer.seek({ topic, partition: 0, offset: String(start) })
  await promise
  await consumer.disconnect()
  console.log('end')
}
