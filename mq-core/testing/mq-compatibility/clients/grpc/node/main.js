// Scenarios of the official gRPC client for Node: node main.js HOST:PORT [SCENARIO...].
// ../README.md has their claims, and the lines that this program exchanges with its driver.
'use strict';

const { Fixture, readResponses } = require('./fixture');

const scenarios = { ...require('./sending'), ...require('./consuming'), ...require('./transactions') };

/** Prints the outcome of the scenario, and returns false if it failed. */
async function attempt(address, name) {
  const started = Date.now();
  try {
    await scenarios[name](new Fixture(address, name));
    console.log(`PASS ${name} (${Date.now() - started} ms)`);
    return true;
  } catch (failure) {
    console.error(failure);
    console.log(`FAIL ${name}: ${failure.message.replace(/\s+/g, ' ').slice(0, 300)}`);
    return false;
  }
}

async function main([address, ...chosen]) {
  if (!address) {
    console.error(`usage: node main.js HOST:PORT [SCENARIO...]; scenarios: ${Object.keys(scenarios).join(' ')}`);
    return 2;
  }
  readResponses();
  const names = chosen.length ? chosen : Object.keys(scenarios);
  const outcomes = await Promise.all(names.map(name => attempt(address, name)));
  return outcomes.every(Boolean) ? 0 : 1;
}

main(process.argv.slice(2)).then(status => process.exit(status));
