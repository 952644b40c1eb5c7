// usage: nest.cjs serve|call
// A NestJS microservice, or its client. NATS_URL, NATS_CA and NATS_TOKEN say where to log in.
require("reflect-metadata");
const { Controller, Module } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { ClientProxyFactory, EventPattern, MessagePattern, Transport } = require("@nestjs/microservices");
const { lastValueFrom } = require("rxjs");

const env = process.env;
const settings = {
  transport: Transport.NATS,
  options: { servers: [env.NATS_URL], tls: { caFile: env.NATS_CA }, token: env.NATS_TOKEN },
};

class Prices {
  /**
   * @param {{count: number, each: number}} order
   * @returns {number}
   */
  total(order) {
    return order.count * order.each;
  }

  /** @param {{id: string}} order */
  placed(order) {
    console.log(`event for order ${order.id}`);
  }
}

class Application {}

/** @returns {Promise<void>} */
async function serve() {
  // JavaScript has no syntax for decorators.
  Reflect.decorate([MessagePattern("prices.total")], Prices.prototype, "total", Object.getOwnPropertyDescriptor(Prices.prototype, "total"));
  Reflect.decorate([EventPattern("order.placed")], Prices.prototype, "placed", Object.getOwnPropertyDescriptor(Prices.prototype, "placed"));
  Reflect.decorate([Controller()], Prices);
  Reflect.decorate([Module({ controllers: [Prices] })], Application);
  const service = await NestFactory.createMicroservice(Application, { ...settings, logger: ["error", "warn"] });
  await service.listen();
  console.log("serving");
}

/** @returns {Promise<void>} */
async function call() {
  const client = ClientProxyFactory.create(settings);
  await lastValueFrom(client.emit("order.placed", { id: "A-17" }));
  console.log(`total ${await lastValueFrom(client.send("prices.total", { count: 6, each: 7 }))}`);
  await client.close();
}

({ serve, call })[process.argv[2]]();
