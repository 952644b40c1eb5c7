// Package pki makes and checks the certificates of a cluster. It works with files, an
// inventory and a time, but not with the network. Its callers read the certificates of
// live ports.
//
// There are two CAs. The client CA signs the certificates that clients see. The
// cluster CA signs those that nodes show each other on routes. They are separate,
// because a certificate for clients must not open a route. A [Dir] contains both CAs
// and the certificates of every node. Each certificate is valid for one [LeafRole].
//
// A CA is replaced in three stages ([Rotation]), and [CheckTrustOverlap] makes each of them safe: no node presents a certificate
// that another node does not trust yet, and no node stops trusting a CA whose certificates another node still presents.
// The commands that sign use the rules of [Verify], so a CA that Verify rejects signs nothing, unless it is only about to expire.
package pki
