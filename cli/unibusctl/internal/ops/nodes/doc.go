// Package nodes queries a cluster's running nodes and assesses their health. [Reach] connects to their NATS servers and
// APIs. [Assess] combines the responses into a [Verdict], which "status", "cluster check" and the web UI all display.
//
// An unreachable node never produces an empty result. It is reported either in an error that identifies it, or in its
// Health.
package nodes
