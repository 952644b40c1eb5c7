package webhook

import (
	"bytes"
	"compress/gzip"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"unibus.internal/bus"
)

func gzipString(t *testing.T, text string) string {
	t.Helper()
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	if _, err := w.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// Every supported encoding is decoded, and any other gets an error that names the cause.
func TestDecodeHookBody(t *testing.T) {
	const form, document = "application/x-www-form-urlencoded", `{"text":"disk full"}`
	part := func(name, value string) string {
		return "--x\r\nContent-Disposition: form-data; name=\"" + name + "\"\r\n\r\n" + value + "\r\n"
	}
	for what, tt := range map[string]struct{ coding, kind, body, want, refused string }{
		"a text":                {"", form, "disk full", "disk full", ""},
		"a text of curl with =": {"", form, "a=b&payload=c", "a=b&payload=c", ""},
		"gzip":                  {"gzip", "application/json", gzipString(t, document), document, ""},
		"no gzip":               {"gzip", "", document, "", "Content-Encoding"},
		"brotli":                {"br", "", "x", "", `"br"`},
		"a byte order mark":     {"", "", "\ufeff" + document, document, ""},
		"UTF-16":                {"", "text/plain; charset=utf-16le", "d\x00i\x00s\x00k\x00", "disk", ""},
		"only a mark":           {"", "", "\xfe\xff\x00d\x00i", "di", ""},
		"a mark against UTF-8":  {"", "text/plain; charset=utf-8", "\xff\xfed\x00i\x00", "di", ""},
		"one byte":              {"", "", "1", "1", ""},
		"UTF-16 with a mark":    {"", "text/plain; charset=utf-16", "\xff\xfed\x00i\x00", "di", ""},
		"latin1":                {"", "text/plain; charset=iso-8859-1", "Z\xfcrich", "Zürich", ""},
		"latin1, and is UTF-8":  {"", "text/plain; charset=iso-8859-1", "Zürich", "Zürich", ""},
		"an unknown charset":    {"", "text/plain; charset=klingon", "Z\xfcrich", "", "klingon"},
		"a form of GitHub":      {"", form, "payload=%7B%22text%22%3A%22disk+full%22%7D", document, ""},
		"a field":               {"", "multipart/form-data; boundary=x", part("file", "disk full") + "--x--\r\n", "disk full", ""},
		"a field of several":    {"", "multipart/form-data; boundary=x", part("a", "b") + part("text", "disk full") + "--x--\r\n", "disk full", ""},
		"fields":                {"", "multipart/form-data; boundary=x", part("a", "b") + part("c", "d") + "--x--\r\n", "", "2 fields"},
	} {
		h := http.Header{"Content-Type": {tt.kind}, "Content-Encoding": {tt.coding}}
		text, err := decodeHookBody(h, []byte(tt.body))
		if string(text) != tt.want || (tt.refused == "") != (err == nil) {
			t.Errorf("%s: %q, %v", what, text, err)
		}
		if err != nil && (bus.CodeOf(err) != bus.Invalid || !strings.Contains(err.Error(), tt.refused)) {
			t.Errorf("%s: %v", what, err)
		}
	}
	bomb := gzipString(t, strings.Repeat("x", maxHookBodySize+1))
	if text, err := decodeHookBody(http.Header{"Content-Encoding": {"gzip"}}, []byte(bomb)); !errors.Is(err, errHookBodyTooLarge) {
		t.Errorf("%d bytes, %v", len(text), err)
	}
}

// Each way in which a program can send a secret works, also with the final line feed of a file.
func TestRequestSecret(t *testing.T) {
	const secret = "ubh_x"
	for _, set := range []func(r *http.Request){
		func(r *http.Request) { r.URL.Path += "/" + secret },
		func(r *http.Request) { r.Header.Set("Authorization", "bearer "+secret) },
		func(r *http.Request) { r.SetBasicAuth("hook", secret) },
		func(r *http.Request) { r.SetBasicAuth("hook", secret+"\r\n") },
		func(r *http.Request) { r.URL.Path += "/" + secret + "\n" },
		func(r *http.Request) { r.Header.Set("X-Gitlab-Token", secret) },
	} {
		r := httptest.NewRequest(http.MethodPost, PostPath, nil)
		if set(r); requestSecret(r) != secret {
			t.Errorf("%s %v: %q", r.URL, r.Header, requestSecret(r))
		}
	}
}
