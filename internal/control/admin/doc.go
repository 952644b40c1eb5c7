// Package admin provides the administrative operations: managing users, rooms, invites and connections, and reading the
// audit log.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// The [Admin] interface has two implementations. client.Client sends each operation to the membership service's HTTP
// API. [Live] works directly on the cluster's key-value buckets, and records every change in the audit log. The API
// handlers use Live after they have authorized the caller. "unibusctl --direct" bypasses the API and creates its own
// Live, using the operator's key (the ops seed).
//
// Live logs each change before attempting it, and rejects the change if the audit log can't be written. The exception
// is a change that only removes access, which goes ahead anyway.
package admin
