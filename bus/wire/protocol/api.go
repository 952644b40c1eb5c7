package protocol

import (
	"time"

	"unibus.internal/bus"
)

// Problem is an error response of the API, in the format of RFC 9457.
type Problem struct {
	Type      string `json:"type" doc:"The kind of error, as urn:unibus:error: followed by an error code such as not_found."`
	Title     string `json:"title"`
	Status    int    `json:"status"`
	Detail    string `json:"detail,omitempty" doc:"A human-readable description of the error. Don't match on it, because its wording may change."`
	Hint      string `json:"hint,omitempty" doc:"A command that may help to fix the problem."`
	RequestID string `json:"request_id,omitempty"`

	Reason bus.ErrorReason `json:"reason,omitempty" doc:"A stable code for the cause, such as no_quorum or room_archived. Only some errors have one."`
	Room   bus.RoomID      `json:"room,omitempty" doc:"The ID of the room that the error is about, if any."`
}

// ProblemType is the part of Problem.Type before the code.
const ProblemType = "urn:unibus:error:"

// EffectHeader is the response header that tells whether a request had an effect. The value EffectNone means that nothing
// changed, so the client may retry the request on another node, even if it is a write.
const (
	EffectHeader = "Unibus-Effect"
	EffectNone   = "none"
)

// These headers help a client to tell a wrong host name from a bad key. A request's signature covers the server's host
// name, and the API rejects a wrong name without giving a reason. A client may send the host[:port] that it used in
// RequestedHostHeader. The error response then reports in HostStatusHeader whether that name is the problem. Neither
// header is authenticated.
const (
	RequestedHostHeader = "Unibus-Asked"
	HostStatusHeader    = "Unibus-Name"
	HostUnknown         = "unknown" // the API does not accept the Host of the request
	HostChanged         = "changed" // the Host of the request differs from RequestedHostHeader
)

// A client that compares a downloaded file with its Repr-Digest sends DigestCheckHeader with the value DigestCheckClient.
// The node then does not hash the file too.
const (
	DigestCheckHeader = "Unibus-Digest-Check"
	DigestCheckClient = "client"
)

// ProcessIDHeader is the response header that identifies the server process by 22 random characters. It is set for every
// authenticated request. A client can restrict its next request to this process with sig.Bind, which saves the cluster
// from storing the request's nonce.
const ProcessIDHeader = "Unibus-Run"

// MaxKeysPerQuery is the largest number of users' keys in a query parameter. It keeps the URL below 8 KB, the limit of
// many proxies.
const MaxKeysPerQuery = 100

// MaxBatch is the largest number of requests in one batch.
const MaxBatch = 64

// BatchRequest is one request in a batch.
type BatchRequest struct {
	Method string `json:"method"`
	Path   string `json:"path"` // with the query
	Body   []byte `json:"body"` // a JSON document, or empty
}

// BatchResponses are the responses to a batch, in the order of its requests.
type BatchResponses struct {
	Answers []BatchResponse `json:"answers"`
}

// BatchResponse is the response to one request in a batch.
type BatchResponse struct {
	Status int    `json:"status"`
	Effect string `json:"effect,omitempty" doc:"The Unibus-Effect header that this request would have returned on its own. If it is none, the request certainly changed nothing."`
	Body   []byte `json:"body" doc:"The response's JSON body, encoded as base64."`
}

// AuditConnectionLimitInterval is how often each auth service logs [bus.AuditConnectionLimit] for a user who stays over the limit.
const AuditConnectionLimitInterval = 10 * time.Minute

// AuditResults returns the possible values of AuditEntry.Result. Only AuditConnect entries use "allow" and "deny".
func AuditResults() []string {
	return []string{"ok", "already", "unproven", "refused", "failed", "allow", "deny"}
}

// AuditVerifyTimeout is the timeout for reading and verifying the whole audit log, which can take 512 MiB on each node.
const AuditVerifyTimeout = 2 * time.Minute

// BlobNamePattern approximates the names that ParseBlobName accepts, as a regular expression for the documentation.
const BlobNamePattern = `^[^-/\\\x00-\x20\x7f]([^/\\\x00-\x1f\x7f]{0,253}[^/\\\x00-\x20\x7f])?$`

// MaxReaderPayload is the largest message, in bytes, that the servers accept from a
// connection whose user may publish in no room.
const MaxReaderPayload = 1 << 10
