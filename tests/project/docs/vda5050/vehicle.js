// vda-5050-lib's virtual vehicle, at the broker on the port in the first argument. It ends with its standard input.
// Each line of JSON there sets faults: `position` overrides fields of its position, and `lose` drops that many pauses.
const { AgvController, VirtualAgvAdapter } = require("vda-5050-lib");
const { createInterface } = require("node:readline");

const faults = { position: {}, lose: 0 };

class PausedByButton extends VirtualAgvAdapter {
  attach(context) {
    super.attach({ attached: (state) => context.attached({ ...state, paused: true }) });
    this.vehicleState.isPaused = true;
  }
}

class Vehicle extends AgvController {
  publish(topic, message, options) {
    const faulty = message.agvPosition && { agvPosition: { ...message.agvPosition, ...faults.position } };
    return super.publish(topic, { ...message, ...faulty }, options);
  }

  subscribe(topic, handler) {
    return super.subscribe(topic, (...given) => {
      if (given[0].actions?.[0].actionType === "startPause" && faults.lose > 0) faults.lose -= 1;
      else handler(...given);
    });
  }
}

const vehicle = new Vehicle(
  { manufacturer: "acme", serialNumber: "agv-1" },
  { interfaceName: "uagv", vdaVersion: "2.0.0", transport: { brokerUrl: `mqtt://127.0.0.1:${process.argv[2]}` } },
  { agvAdapterType: PausedByButton, publishVisualizationInterval: 200 },
  { initialPosition: { mapId: "hall", x: 0, y: 0, theta: 0, lastNodeId: "start" }, vehicleSpeed: 0.2 },
);

vehicle.start().then(() => {
  createInterface({ input: process.stdin })
    .on("line", (line) => console.log(JSON.stringify(Object.assign(faults, JSON.parse(line)))))
    .on("close", () => process.exit());
});
