package apiconn

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// Response is a node's complete response to a Request.
type Response struct {
	Status         int
	Header         http.Header
	Body           []byte
	date           time.Time // from the answering node; zero if it sent none
	signedAt       time.Time // the time in the signature of the request
	node           string    // URL of the node; set by acceptResponse
	boundProcessID string    // the service process that the signature was bound to; empty: none
	// maybeApplied is set if an earlier attempt of the same request may have been applied.
	maybeApplied bool
}

// RetryAfter returns the value of the Retry-After header.
func (r *Response) RetryAfter() time.Duration {
	s, _ := strconv.ParseUint(r.Header.Get("Retry-After"), 10, 16) // 0 if it isn't a number
	return time.Duration(s) * time.Second
}

// isUnavailable reports whether the node is overloaded or unavailable, so that another node should be
// tried.
func (r *Response) isUnavailable() bool { return isUnavailableStatus(r.Status) }

func isSuccess(status int) bool {
	return status >= http.StatusOK && status < http.StatusMultipleChoices
}

func isUnavailableStatus(status int) bool {
	return slices.Contains([]int{
		http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable,
		http.StatusGatewayTimeout,
	}, status)
}

// hadNoEffect reports whether the node rejected the request without applying any of it. That is true of every 429
// response, and of responses that say so in protocol.EffectHeader.
func (r *Response) hadNoEffect() bool {
	return r.Status == http.StatusTooManyRequests || r.Header.Get(protocol.EffectHeader) == protocol.EffectNone
}

// ReadResponse reads an HTTP response, along with the node's time and the time at which the request was signed. It
// returns an error if the body is larger than maxSize bytes.
func ReadResponse(httpResp *http.Response, maxSize int64) (*Response, error) {
	body, err := io.ReadAll(io.LimitReader(httpResp.Body, maxSize+1))
	if err != nil {
		return nil, err
	}
	if int64(len(body)) > maxSize {
		return nil, fmt.Errorf("the response is larger than %d MiB", maxSize>>20)
	}

	resp := &Response{Status: httpResp.StatusCode, Header: httpResp.Header, Body: body}
	if t, err := http.ParseTime(httpResp.Header.Get("Date")); err == nil {
		resp.date = t
	}

	// Take the signing time from the request's header, which contains ";created=UNIX_SECONDS".
	_, created, _ := strings.Cut(httpResp.Request.Header.Get("Signature-Input"), ";created=")
	created, _, _ = strings.Cut(created, ";")
	if seconds, err := strconv.ParseInt(created, 10, 64); err == nil {
		resp.signedAt = time.Unix(seconds, 0)
	}
	return resp, nil
}

// checkIntact returns an error if a response that should contain JSON reports success, but is empty or contains an
// error. No node sends that, but Traefik's retry middleware sometimes replaces a node's status with 200. Callers treat
// it as a lost response, like a broken connection.
func (r *Response) checkIntact() error {
	if !isSuccess(r.Status) {
		return nil
	}
	if len(r.Body) == 0 {
		return errors.New("the response is empty")
	}

	// Look at the body, because the Content-Type header can be lost together with the status. Most responses are ruled
	// out without decoding them.
	var problem protocol.Problem
	isProblem := bytes.Contains(r.Body, []byte(protocol.ProblemType)) && json.Unmarshal(r.Body, &problem) == nil &&
		strings.HasPrefix(problem.Type, protocol.ProblemType)
	if isProblem {
		return fmt.Errorf("a proxy has changed the status of the response from %d to %d", problem.Status, r.Status)
	}
	return nil
}

// Decode decodes the JSON body of a response, or returns the service's error. requestName identifies the
// request in error messages.
func Decode[T any](resp *Response, requestName string) (out T, err error) {
	if !isSuccess(resp.Status) {
		return out, resp.apiError()
	}
	if err := json.Unmarshal(resp.Body, &out); err != nil {
		return out, bus.E(bus.Internal, "unexpected response to %s: %w", requestName, err)
	}
	return out, nil
}

// apiError converts an error response into a *bus.Error. It gives a more helpful error if the node rejected the host
// name in the request, or if a conflict may have been caused by an earlier attempt of the same request.
func (r *Response) apiError() error {
	apiErr := ErrorOf(r.Status, r.Header, r.Body)

	// The node says in a header whether the host name is why it rejected the request.
	host := strings.TrimPrefix(r.node, "https://")
	switch r.Header.Get(protocol.HostStatusHeader) {
	case protocol.HostUnknown:
		return bus.E(bus.Unauthenticated, "this API does not answer to the name %s", host).
			WithHint("connect with a different hostname, or add %s to UNIBUS_AUTHORITIES on every node", host)
	case protocol.HostChanged:
		return bus.E(bus.Unauthenticated, "something before the API has changed the name %s in the Host header", host).
			WithHint("make the proxy pass on the Host header; nginx: proxy_set_header Host $http_host; Caddy: header_up Host {hostport}")
	}

	// maybeApplied means that an earlier attempt of this request got no response.
	if busErr := new(bus.Error); r.maybeApplied && errors.As(apiErr, &busErr) && busErr.Code == bus.Conflict {
		annotated := *busErr
		annotated.Msg += " (an earlier attempt got no response, and may have succeeded)"
		return &annotated
	}
	return apiErr
}

// ErrorOf converts an error response into a *bus.Error, and returns nil if the status is 2xx. A response that is
// not from unibus never becomes Forbidden or NotFound.
func ErrorOf(status int, header http.Header, body []byte) error {
	if isSuccess(status) {
		return nil
	}

	// An error from unibus is a JSON problem document whose type ends with the error code.
	var problem protocol.Problem
	contentType, _, _ := strings.Cut(header.Get("Content-Type"), ";")
	var errorCode string
	var isFromUnibus bool
	if contentType == "application/problem+json" && json.Unmarshal(body, &problem) == nil {
		errorCode, isFromUnibus = strings.CutPrefix(problem.Type, protocol.ProblemType)
	}
	cause := fmt.Errorf("status %d, request %q", status, problem.RequestID)

	switch {
	case !isFromUnibus && isUnavailableStatus(status):
		return bus.E(bus.Unavailable, "the response is not from unibus but from a proxy in front of it, with status %d", status).
			WithHint("unibusctl cluster status")
	case !isFromUnibus && status == http.StatusRequestEntityTooLarge:
		return bus.E(bus.Invalid, "a proxy before the API takes no request of this size").
			WithHint("raise the proxy's request size limit; for nginx: client_max_body_size 0;")
	case !isFromUnibus:
		serverNote := ""
		if server := header.Get("Server"); server != "" {
			serverNote = fmt.Sprintf(" but from %.40q", server)
		}
		return bus.E(bus.Internal, "the response is not from unibus%s, with status %d", serverNote, status).
			WithHint("unibusctl env shows the address in use")
	}

	busErr := &bus.Error{
		Code: bus.Code(errorCode), Msg: problem.Detail, Hint: problem.Hint,
		Err: cause, Reason: problem.Reason, Room: problem.Room,
	}

	// Any other code is reported as Internal.
	if !slices.Contains([]bus.Code{
		bus.Invalid, bus.Unauthenticated, bus.Forbidden, bus.NotFound, bus.Conflict,
		bus.Unavailable,
	}, busErr.Code) {
		busErr.Code = bus.Internal
	}
	if busErr.Msg == "" {
		busErr.Msg = strings.ToLower(problem.Title)
		if problem.RequestID != "" {
			busErr.Msg += ", request " + problem.RequestID
		}
	}
	return busErr
}
