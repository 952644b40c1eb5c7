// Package doctor verifies the security and durability guarantees of a running cluster.
//
// Where possible, it tests the cluster instead of trusting what the nodes report. It connects with and without a key,
// publishes both permitted and forbidden messages, and writes to every stream. These tests use a dedicated room and
// three dedicated users, one of them revoked. Their access expires a minute after the run.
//
// A [Check] that gets no response is reported as Unknown or Critical, never OK.
package doctor
