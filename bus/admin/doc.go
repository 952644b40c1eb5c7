// Package admin administers users, rooms, invites and connections, and reads the audit log.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// [Admin] is the interface. [Live] implements it on the live KV, and records every change in the audit log.
// client.Client implements it through the membership API. The handlers of that API authorize the caller, and then use a
// Live. unibusctl --direct uses its own Live, with the ops seed.
//
// A Live fails closed. If the attempt of a change cannot be written to the audit log, the change is not made, unless it
// only removes access.
package admin
