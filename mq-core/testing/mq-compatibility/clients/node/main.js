// Scenarios of the Node client `ali-ons` against a name server: node main.js HOST:PORT [scenario...].
//
// Prints "PASS name" or "FAIL name: reason" for each, and "ABSENT name: reason" for what this client cannot do; the exit
// status is 1 when one failed. The broker must keep the delay levels "1s 2s 3s ...".
'use strict';

const scenarios = require('./scenarios');
const { Absent, Fixture } = require('./fixture');

/** Prints the outcome of the scenario, and returns false if it failed. */
async function attempt(nameServer, name) {
  const started = Date.now();
  const fixture = new Fixture(nameServer, name);
  try {
    await scenarios[name](fixture);
    console.log(`PASS ${name} (${Date.now() - started} ms)`);
  } catch (failure) {
    if (!(failure instanceof Absent)) {
      console.log(`FAIL ${name}: ${failure.message.split('\n')[0]}`);
      console.error(failure);
      return false;
    }
    console.log(`ABSENT ${name}: ${failure.message}`);
  } finally {
    await fixture.close();
  }
  return true;
}

async function main([nameServer, ...chosen]) {
  if (!nameServer) {
    console.error(`usage: node main.js NAME_SERVER [scenario...]; scenarios: ${Object.keys(scenarios).join(' ')}`);
    return 2;
  }
  // In parallel, because the scenarios only share the broker and mostly wait.
  const names = chosen.length ? chosen : Object.keys(scenarios);
  const outcomes = await Promise.all(names.map(name => attempt(nameServer, name)));
  return outcomes.every(Boolean) ? 0 : 1;
}

// The timers of this client outlive its `close`.
main(process.argv.slice(2)).then(status => process.exit(status));
