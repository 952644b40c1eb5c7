package schema

import (
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

func TestContentType(t *testing.T) {
	for header, ok := range map[string]bool{
		"application/json": true, "application/json; charset=utf-8": true, "Application/JSON;charset=UTF-8": true,
		"": false, "text/plain": false, "application/json; charset=utf-16": false, "application/json; q=1": false,
		"application/problem+json": false, "application/json, text/plain": false,
	} {
		if IsJSON([]string{header}) != ok {
			t.Errorf("%q: taken is %v", header, !ok)
		}
	}
	if IsJSON(nil) || IsJSON([]string{"application/json", "application/json"}) {
		t.Error("none, or two, were taken")
	}
}

// The documented patterns accept the same values as the parsers of package bus.
func FuzzID(f *testing.F) {
	for _, seed := range []string{"alice", "ops", "a-b_c", "0", "Ops", "a b", "a.b", "*", ">", "a\n", strings.Repeat("a", 33), bus.UserKey{15}.Hex(), bus.UserKey{15}.NKey(), `"12"`, "*", "5f0c1f2e3d4c5b6a"} {
		f.Add(seed)
	}
	params := NewRequestShape(reflect.TypeFor[struct {
		User   apibody.UserName  `path:"user"`
		Room   bus.RoomID        `path:"room"`
		Handle bus.Handle        `path:"handle"`
		Key    apibody.PublicKey `path:"key"`
		Tag    RevisionTag       `path:"tag"`
	}]()).Params
	f.Fuzz(func(t *testing.T, s string) {
		ok := map[string]bool{}
		for _, p := range params {
			ok[p.Name] = p.parseInto(reflect.New(reflect.TypeFor[string]()).Elem(), s) == nil
		}
		_, roomErr := bus.ParseRoomID(s)
		_, handleErr := bus.ParseHandle(s)
		_, keyErr := bus.ParseUserKey(s)
		if ok["room"] != (roomErr == nil) || ok["handle"] != (handleErr == nil) {
			t.Errorf("%q: room %v %v, handle %v %v", s, ok["room"], roomErr, ok["handle"], handleErr)
		}
		if (keyErr == nil && !ok["key"]) || ok["user"] != (ok["handle"] || ok["key"]) {
			t.Errorf("%q: key %v %v, user %v", s, ok["key"], keyErr, ok["user"])
		}
		if ok["tag"] && s != "*" && RevisionTag(s).Revision() == 0 {
			t.Errorf("%q would match any revision", s)
		}
	})
}

// An empty filter doesn't select everything. An empty cursor selects the first page.
func TestEmptyQueryParameters(t *testing.T) {
	type query struct {
		Stream string `query:"stream"`
		After  string `query:"after"`
	}
	s := NewRequestShape(reflect.TypeFor[query]())
	for text, isValid := range map[string]bool{"stream=ORDERS&after=": true, "stream=": false, "stream": false} {
		if err := s.Bind(httptest.NewRequest("GET", "/v1/app-streams?"+text, nil), nil, &query{}); (err == nil) != isValid {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// JSON parsers differ on these documents. The API's verdict on each must not change with its parser.
func TestDecodeEdgeCases(t *testing.T) {
	type request struct {
		Text  string `json:"text,omitempty" maxLength:"1"`
		Bytes []byte `json:"bytes,omitempty"`
		Count int    `json:"count,omitempty"`
	}
	s := NewRequestShape(reflect.TypeFor[request]()).Body
	for body, isValid := range map[string]bool{
		`{"text":"\ud800"}`:            true,
		`{"text":"\ud83d\ude00"}`:      true,
		`{"text":"\ud800\ud800"}`:      false, // two characters
		"{\"text\":\"\xff\"}":          false,
		`{"text":"a","t\u0065xt":"b"}`: false,
		`{"Text":"a"}`:                 false,
		`{"bytes":"YWJj\nYWJj"}`:       true,
		`{"bytes":"YQ"}`:               false,
		`{"count":-0}`:                 true,
		`{"count":1.0}`:                false,
		`{"count":{}}`:                 false,
	} {
		err := DecodeJSON([]byte(body), s, new(request))
		if (err == nil) != isValid || (err != nil && bus.CodeOf(err) != bus.Invalid) {
			t.Errorf("%q: %v, want it taken: %v", body, err, isValid)
		}
	}
}
