// Panel of the sites on the backbone, from their gateways' summaries; each links to its page. Hidden with only one site.

import { count, fillTable, h, moment, prose, sign, write } from "../../http/page/browser/dom.js";
import { optionalPanels } from "../../http/page/browser/optional.js";
import { Polled } from "../../http/page/browser/polled.js";

const EVERY_MS = 10_000; // the interval at which a site publishes its summary

class Sites extends Polled {
  constructor(section) {
    super(section, "sites", EVERY_MS);
    this.own = ""; // the site of the device that serves this page
  }

  enter({ site }) {
    this.own = site;
  }

  draw({ sites }) {
    this.section.hidden = sites.length < 2;
    const away = sites.filter((site) => site.away).length;
    write(this.about, `${count(sites.length, "site")}${away ? `, ${away} lost` : ""}`);
    fillTable(this.section, sites.map((site) => {
      const { devices = {}, missing = [], models = {}, problems = [] } = site;
      const all = Object.values(devices).reduce((sum, each) => sum + each, 0);
      const running = Object.entries(models).flatMap(([model, versions]) => Object.entries(versions).map(([version, on]) => `${model} ${version} on ${on}`));
      const words = site.away ? `lost since ${moment(site.at_ms)}` : "up";
      const address = site.name === this.own ? "./" : `?${new URLSearchParams({ site: site.name })}`;
      const heading = [sign(site.away ? "lost" : "up", words), h("a", { href: address, text: site.name })];
      return [heading, words, `${devices.up ?? 0} of ${all} up`, running.join(", "), prose([...missing.map((device) => `${device} is lost`), ...problems].join("; "))];
    }));
  }
}

optionalPanels.push(({ at }) => new Sites(at("sites")));
