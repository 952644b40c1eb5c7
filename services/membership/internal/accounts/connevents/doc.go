// Package connevents keeps recent rejected logins, disconnects and permission violations, with their reasons, for
// troubleshooting. A [Scope] decides who sees which of them.
//
// Every node receives every event: disconnects from the NATS servers, rejections from the auth services (package
// connreport), and violations from the membership services (package violations). A node can therefore answer queries even
// if the others are down. After a restart or partition, it fetches the events it missed from the other nodes.
//
// Events are only kept in memory, so they are lost if all nodes stop together. If a server is killed, its clients'
// disconnects aren't reported.
package connevents
