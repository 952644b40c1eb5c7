package bus

// This file and the api_*.go files define the JSON documents of the HTTP API. The membership service, the SDK and
// unibusctl --json share these types, so that they cannot differ. Times are UTC. Lists are never null.

// Problem is an error response of the API, in the format of RFC 9457.
type Problem struct {
	Type      string `json:"type"` // urn:unibus:error:<code>
	Title     string `json:"title"`
	Status    int    `json:"status"`
	Detail    string `json:"detail,omitempty"`
	Hint      string `json:"hint,omitempty"` // the next command to run
	RequestID string `json:"request_id,omitempty"`
}

// ProblemType is the part of Problem.Type before the code.
const ProblemType = "urn:unibus:error:"

// If a response has EffectHeader with the value EffectNone, the request has changed nothing. The client may then retry
// it on another node, even if it is a write.
const (
	EffectHeader = "Unibus-Effect"
	EffectNone   = "none"
)

// A request's signature covers the server's host name. The API rejects a wrong name without giving a reason, which
// looks like a bad key. So a client may send the host[:port] that it used in RequestedHostHeader. The error response then says
// in HostStatusHeader whether that name is the problem. Neither header is authenticated.
const (
	RequestedHostHeader = "Unibus-Asked"
	HostStatusHeader    = "Unibus-Name"
	HostUnknown         = "unknown" // the API does not accept the Host of the request
	HostChanged         = "changed" // the Host of the request differs from RequestedHostHeader
)

// ProcessIDHeader identifies the server process in the response to each authenticated request: 22 random
// characters. A client can bind its next request to this process (sig.Bind), which saves the
// cluster a nonce write.
const ProcessIDHeader = "Unibus-Run"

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
	Effect string `json:"effect,omitempty"` // as in EffectHeader
	Body   []byte `json:"body"`             // a JSON document
}
