// The MQTT clients of the device that serves this page.

import { count, fillTable, listed, sign, whole, write } from "./dom.js";
import { Polled } from "./polled.js";

const EVERY_MS = 5000;

export class Clients extends Polled {
  constructor(section) {
    super(section, "clients", EVERY_MS);
  }

  draw(clients) {
    const here = clients.filter((client) => client.is_connected).length;
    const away = clients.length - here;
    write(this.about, `${count(here, "client")} of this device${away ? `; ${whole(away)} away` : ""}`);
    this.section.querySelector("table").hidden = !clients.length;
    fillTable(this.section, clients.map((client) => [
      [client.is_connected ? sign("up", "connected") : sign("unheard", "away"), client.name],
      client.who || "a program on this device",
      listed(...client.publishes),
      listed(...client.subscribes),
      client.waiting ? whole(client.waiting) : "",
    ]));
  }
}
