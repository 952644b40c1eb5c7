// Package lint finds errors in the configuration of a node before a server runs
// with it. It finds settings with which a server does not start, settings that
// let clients bypass the auth callout or that lose data, and settings that
// contradict the keys and certificates of the node. nats-server -t accepts most
// of these.
//
// [Check] reads the files with nats-server's own parser and runs nats-server -t.
// It changes nothing and contacts no node. An unreadable file gives a finding of
// severity Unknown.
package lint
