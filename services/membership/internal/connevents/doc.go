// Package connevents remembers why the logins of users were refused, and why their connections have ended.
//
// Nothing is written to the cluster or to a disk. Every node learns of every event: of disconnects from the servers, and of
// refusals from the auth services (package connreport). So a node answers from its own memory, whichever others are down. One
// that has restarted or was cut off asks the others for what it has missed. If all stop together, the events are lost.
//
// A server that is killed reports no disconnects.
package connevents
