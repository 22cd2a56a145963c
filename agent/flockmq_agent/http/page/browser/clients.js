// The MQTT clients of the device that serves this page.

import { count, h, show, sign, whole, write, writeAll } from "./dom.js";
import { Polled } from "./polled.js";

const EVERY_MS = 5000;

export class Clients extends Polled {
  constructor(section) {
    super(section, "clients", EVERY_MS);
    this.rows = section.querySelector("tbody");
  }

  draw(clients) {
    const here = clients.filter((client) => client.is_connected).length;
    const away = clients.length - here;
    write(this.about, `${count(here, "client")} of this device${away ? `; ${whole(away)} away` : ""}`);
    this.section.querySelector("table").hidden = !clients.length;
    const cells = () => h("tr", {}, h("th", { scope: "row" }), ...["", "", "", "number"].map((kind) => h("td", { class: kind })));
    show(this.rows, clients, ({ name, who }) => `${name} ${who}`, cells, (row, client) => {
      const state = client.is_connected ? "connected" : "away";
      if (row.dataset.state !== state) {
        row.dataset.state = state;
        row.cells[0].replaceChildren(sign(client.is_connected ? "up" : "unheard", state), client.name);
      }
      const texts = [client.who || "a program on this device", listed(client.publishes), listed(client.subscribes), client.waiting ? whole(client.waiting) : ""];
      writeAll(row.cells, texts, 1);
    });
  }
}

/** Join the topics that the device has listed, and add the number of further ones. */
const listed = ([first, all]) => [...first, all > first.length && `${whole(all - first.length)} more`].filter(Boolean).join(", ");
