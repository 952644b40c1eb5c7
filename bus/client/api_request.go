package client

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
)

// apiPath is the path and query of an API request, or the error that made it invalid.
type apiPath struct {
	path string
	err  error
}

func pathOf(path string) apiPath { return apiPath{path: path} }

func (a apiPath) join(path string) apiPath { return apiPath{a.path + path, a.err} }

// joinName appends the name of a hook or a forwarder to the path.
func (a apiPath) joinName(name bus.HookName) apiPath {
	name, err := bus.ParseHookName(string(name))
	return apiPath{a.path + string(name), cmp.Or(a.err, err)}
}

// withQuery adds a query string made of alternating names and values. It omits zero values.
func (a apiPath) withQuery(pairs ...any) apiPath {
	query := url.Values{}
	for pair := range slices.Chunk(pairs, 2) {
		name, value := pair[0].(string), pair[1]
		if text, isSet := formatQueryValue(value); isSet {
			query.Set(name, text)
		}
	}

	if len(query) > 0 {
		a.path += "?" + query.Encode()
	}
	return a
}

// formatQueryValue returns the text of a query parameter. isSet is false for a zero value or an empty slice.
func formatQueryValue(value any) (text string, isSet bool) {
	switch value := value.(type) {
	case time.Time:
		return value.UTC().Format(time.RFC3339Nano), !value.IsZero()
	case time.Duration:
		return strconv.FormatInt(int64(value/time.Second), 10), value != 0
	}

	v := reflect.ValueOf(value)
	isEmptySlice := v.Kind() == reflect.Slice && v.Len() == 0
	return fmt.Sprint(value), !v.IsZero() && !isEmptySlice
}

// userPath returns the API path of a user, who is identified by username, hex key or nkey.
func userPath(user string) apiPath {
	_, handleErr := bus.ParseHandle(user)
	_, keyErr := bus.ParseUserKey(user)
	if handleErr != nil && keyErr != nil {
		return apiPath{err: bus.InvalidUserNameError(user)}
	}
	return pathOf("/v1/users/" + user)
}

func roomPath(id bus.RoomID) apiPath {
	id, err := bus.ParseRoomID(string(id))
	return apiPath{"/v1/rooms/" + string(id), err}
}

func memberPath(id bus.RoomID, user string) apiPath {
	room := roomPath(id)
	return apiPath{room.path + "/members/" + user, cmp.Or(room.err, userPath(user).err)}
}

// getJSON sends a GET request and decodes the response.
func getJSON[T any](ctx context.Context, c *Client, from apiPath) (T, error) {
	return requestJSON[T](ctx, c, from, apiconn.Request{Method: http.MethodGet, Idempotent: true}, nil)
}

// sendIdempotent sends a write request with the JSON body in, and decodes the response. The request is retried if its
// response is lost.
func sendIdempotent[T any](ctx context.Context, c *Client, method string, to apiPath, in any) (T, error) {
	return requestJSON[T](ctx, c, to, apiconn.Request{Method: method, Idempotent: true}, in)
}

// postOnce sends a POST request that creates something, and therefore is not retried.
func postOnce[T any](ctx context.Context, c *Client, to apiPath, in any) (T, error) {
	return requestJSON[T](ctx, c, to, apiconn.Request{Method: http.MethodPost}, in)
}

// patchRecord sends a PATCH request for a user or a room. If revision is not 0, the request fails if the object has
// changed since that revision, which makes it safe to retry.
func patchRecord(ctx context.Context, c *Client, to apiPath, in any, revision uint64) (bus.Change, error) {
	r := apiconn.Request{Method: http.MethodPatch, Idempotent: revision != 0}
	if revision != 0 {
		r.Header = http.Header{"If-Match": {`"` + strconv.FormatUint(revision, 10) + `"`}}
	}
	return requestJSON[bus.Change](ctx, c, to, r, in)
}

// maxPageSize is the largest number of items that the API returns in one page.
const maxPageSize = 500

// readAllPages calls fetchPage until there are no more pages, and returns all items. fetchPage must fetch the page at
// *cursor, and return its items and the next cursor, which is empty on the last page. readAllPages updates *cursor
// between the calls.
func readAllPages[T any](cursor *string, fetchPage func() ([]T, string, error)) ([]T, error) {
	for all := []T{}; ; {
		items, next, err := fetchPage()
		if err != nil {
			return nil, err
		}
		all = append(all, items...)

		switch next {
		case "":
			return all, nil
		case *cursor: // the loop would never end
			return nil, bus.E(bus.Internal, "the service returned the page cursor %.40q twice", next)
		}
		*cursor = next
	}
}
