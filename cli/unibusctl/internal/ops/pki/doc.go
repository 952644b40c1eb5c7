// Package pki issues and verifies a cluster's TLS certificates. It never uses the network, so to check a running
// server, the caller must fetch its certificate.
//
// A cluster has two CAs, so that a client-facing certificate can't be used to open a route between nodes. The client CA
// signs the certificates that nodes present to clients, and the cluster CA signs those they present to each other. A
// [Dir] stores both CAs and all node certificates. Each certificate is valid for a single purpose, its [LeafRole].
//
// Replacing a CA takes three stages (see [Rotation]). At each stage, [CheckTrustOverlap] ensures that every node trusts
// the certificates that the other nodes present.
//
// A CA must pass [Verify] before it can sign certificates, unless its only problem is that it expires soon.
package pki
