// Package lint checks a node's configuration before a server uses it. It finds settings that would prevent startup, let
// clients bypass the auth callout, lose data, or conflict with the node's keys and certificates. "nats-server -t" alone
// misses most of these.
//
// [Check] parses the files with nats-server's own parser, and also runs "nats-server -t". It doesn't change anything or
// contact any node. An unreadable file is reported as a finding with severity Unknown.
package lint
