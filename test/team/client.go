package team

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
)

// Client sends requests to one node's API as one user, exactly as a test builds them. Unlike the SDK, Send neither
// retries requests nor interprets responses. It is safe for concurrent use.
type Client struct {
	URL    string     // https://host:port of the node
	Signer sig.Signer // nil: requests are not signed
	HTTP   *http.Client
}

// API returns a client for node i's API that signs requests as p. If p is nil, requests are unsigned.
func (w *World) API(i int, p *Person) *Client {
	c := &Client{URL: w.APIURL(i), HTTP: w.HTTP}
	if p != nil {
		c.Signer = p
	}
	return c
}

// MustAdminRequest sends a request to node 1 as the admin, and fails the test unless it succeeds.
func (w *World) MustAdminRequest(t testing.TB, method, path string, body any) {
	t.Helper()
	if r := w.API(1, w.Admin).Do(t, method, path, body); r.Status > 299 {
		t.Fatalf("%s %s: %s", method, path, r)
	}
}

// RegisterViaAPI adds a new person over the API, as the admin.
func (w *World) RegisterViaAPI(t testing.TB, handle string, role bus.Role) *Person {
	t.Helper()
	p := NewPerson(t, handle)
	w.MustAdminRequest(t, "POST", "/v1/users", map[string]any{"sign_pub": p.key.NKey(), "handle": handle, "role": role})
	return p
}

// newHTTPClient returns the HTTP client that all clients of a test share, so that thousands
// of requests do not open thousands of connections.
func newHTTPClient(t testing.TB, trust *tls.Config) *http.Client {
	c := &http.Client{
		Timeout: 30 * time.Second,
		Transport: &http.Transport{
			TLSClientConfig: trust.Clone(), MaxIdleConnsPerHost: 256, MaxConnsPerHost: 256,
			ExpectContinueTimeout: 5 * time.Second,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	t.Cleanup(c.CloseIdleConnections)
	return c
}

// Request is one request before it is sent.
type Request struct {
	Method, Path string
	Host         string // the authority to sign for; empty: that of the node
	Body         []byte
	Stream       bool                  // sign the body as a streamed file upload
	Header       http.Header           // added to those of the signature and the body
	Created      time.Time             // zero: now
	Nonce        string                // empty: a new one
	Edit         func(r *http.Request) // after signing; may be nil
}

// Response is the HTTP response to a Request.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

func (r *Response) String() string { return fmt.Sprintf("%d %s", r.Status, r.Body) }

// Decode unmarshals the JSON body, and fails the test if it is invalid.
func (r *Response) Decode(t testing.TB, into any) {
	t.Helper()
	if err := json.Unmarshal(r.Body, into); err != nil {
		t.Fatalf("%v: %s", err, r)
	}
}

// Code returns the unibus error code in the response, or "" if the response isn't an error.
func (r *Response) Code() bus.Code {
	var p protocol.Problem
	if r.Status < 400 || json.Unmarshal(r.Body, &p) != nil || len(p.Type) < len(protocol.ProblemType) {
		return ""
	}
	return bus.Code(p.Type[len(protocol.ProblemType):])
}

// Change decodes the response to a request that changed something.
func (r *Response) Change(t testing.TB) bus.Change {
	t.Helper()
	var c bus.Change
	r.Decode(t, &c)
	return c
}

// Build returns the HTTP request for req, signed if the client has a Signer. A test may send it more than once to
// simulate a replay.
func (c *Client) Build(ctx context.Context, req Request) (*http.Request, error) {
	r, err := http.NewRequestWithContext(ctx, req.Method, c.URL+req.Path, bytes.NewReader(req.Body))
	if err != nil {
		return nil, err
	}

	if req.Body != nil {
		r.Header.Set("Content-Type", "application/json")
	}
	maps.Copy(r.Header, req.Header)
	if req.Host != "" {
		r.Host = req.Host
	}

	if c.Signer != nil {
		if req.Nonce == "" {
			if req.Nonce, err = sig.NewNonce(rand.Reader); err != nil {
				return nil, err
			}
		}
		if req.Created.IsZero() {
			req.Created = time.Now()
		}

		if req.Stream {
			err = sig.SignStream(r, sig.DigestOf(req.Body), c.Signer, req.Created, req.Nonce)
		} else {
			err = sig.Sign(r, req.Body, c.Signer, req.Created, req.Nonce)
		}
		if err != nil {
			return nil, err
		}
	}

	if req.Edit != nil {
		req.Edit(r)
	}
	return r, nil
}

// RoundTrip sends a request from Build, and reads the whole response. It works on a copy with a fresh body, so the same
// request can be sent again.
func (c *Client) RoundTrip(r *http.Request) (*Response, error) {
	r = r.Clone(r.Context())
	if r.GetBody != nil {
		body, err := r.GetBody()
		if err != nil {
			return nil, err
		}
		r.Body = body
	}

	resp, err := c.HTTP.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	return &Response{resp.StatusCode, resp.Header, body}, err
}

// Send signs a request and sends it.
func (c *Client) Send(ctx context.Context, req Request) (*Response, error) {
	r, err := c.Build(ctx, req)
	if err != nil {
		return nil, err
	}
	return c.RoundTrip(r)
}

// File is a request body that Do uploads unchanged, instead of encoding it as JSON.
type File []byte

// Do sends a request with body encoded as JSON, or unchanged if it is a File. A nil body sends nothing. It fails the
// test if there is no response.
func (c *Client) Do(t testing.TB, method, path string, body any) *Response {
	t.Helper()
	req := Request{Method: method, Path: path}
	if file, ok := body.(File); ok {
		req.Body = file
		req.Stream = true
	} else if body != nil {
		raw, err := json.Marshal(body)
		if err != nil {
			t.Fatal(err)
		}
		req.Body = raw
	}

	resp, err := c.Send(t.Context(), req)
	if err != nil {
		t.Fatalf("%s %s: %v", method, path, err)
	}
	return resp
}

// DoWithRetry is like Do, but retries for up to 30 s while the node answers 503 without having changed anything. That
// happens briefly after the host stalls, until the node has confirmed that its records are current. It returns the last
// response.
func (c *Client) DoWithRetry(t testing.TB, method, path string, body any) (resp *Response) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()

	_ = cluster.Poll(ctx, func(context.Context) error {
		resp = c.Do(t, method, path, body)
		if resp.IsRetryable(method) {
			t.Logf("%s %s has changed nothing, and is sent again: %s", method, path, resp)
			return errors.New("undecided")
		}
		return nil
	})
	return resp
}

// IsRetryable reports whether a request with this method failed with 503 before it could change anything.
func (r *Response) IsRetryable(method string) bool {
	if r.Status != http.StatusServiceUnavailable || r.Code() != bus.Unavailable {
		return false
	}
	wasNotRecorded := bytes.Contains(r.Body, []byte("the nonce was not recorded")) ||
		bytes.Contains(r.Body, []byte("so nothing was changed"))
	return method == http.MethodGet || cluster.IsNoLeaseError(string(r.Body)) || wasNotRecorded
}

// Want sends a request like Do, and fails the test unless the response has the given status. It retries temporary 503
// responses, unless 503 is the status that the test wants.
func (c *Client) Want(t testing.TB, status int, method, path string, body any) *Response {
	t.Helper()
	send := c.DoWithRetry
	if status == http.StatusServiceUnavailable {
		send = c.Do
	}

	resp := send(t, method, path, body)
	if resp.Status != status {
		t.Fatalf("%s %s: %s, want %d", method, path, resp, status)
	}
	return resp
}
