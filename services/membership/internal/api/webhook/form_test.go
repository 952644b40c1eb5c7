package webhook

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
)

// A form that is larger than a webhook keeps still delivers its whole text, or is refused with the cause.
func TestLargeFormKeepsItsText(t *testing.T) {
	const multipart, end = "multipart/form-data; boundary=x", "--x--\r\n"
	part := func(name, value string) string {
		return "--x\r\nContent-Disposition: form-data; name=\"" + name + "\"\r\n\r\n" + value + "\r\n"
	}
	large := strings.Repeat("x", maxHookBodySize+1)
	text, file := part("text", "disk full"), part("file", large)
	for name, tt := range map[string]struct {
		coding, kind, body string
		want, refused      string
	}{
		"text first":           {kind: multipart, body: text + file + end, want: "disk full"},
		"text last":            {kind: multipart, body: file + text + end, want: "disk full"},
		"payload wins":         {kind: multipart, body: part("payload", "p") + file + text + end, want: "p"},
		"long text":            {kind: multipart, body: part("text", large) + end, refused: "larger than 2 MiB"},
		"only a file":          {kind: multipart, body: file + end, refused: "larger than 2 MiB"},
		"no text":              {kind: multipart, body: file + part("a", "b") + end, refused: "2 fields"},
		"no end":               {kind: multipart, body: text[:len(text)-2], refused: "cannot be read"},
		"compressed":           {coding: "gzip", kind: multipart, body: gzipString(t, text+part("file", "x")+end), want: "disk full"},
		"compressed and large": {coding: "gzip", kind: multipart, body: gzipString(t, text+file+end), refused: "larger than 2 MiB"},
		"URL-encoded":          {kind: "application/x-www-form-urlencoded", body: "payload=" + large, refused: "larger than 2 MiB"},
		"no form":              {body: large, refused: "larger than 2 MiB"},
		"at the limit":         {body: large[1:], want: large[1:]},
	} {
		h := http.Header{"Content-Type": {tt.kind}, "Content-Encoding": {tt.coding}}
		source := strings.NewReader(tt.body)
		body, err := readHookBody(h, source)
		if err != nil || source.Len() != 0 {
			t.Fatalf("%s: %d bytes are unread: %v", name, source.Len(), err)
		}
		got, err := body.text(h)
		if string(got) != tt.want || (err == nil) != (tt.refused == "") ||
			(err != nil && !strings.Contains(err.Error(), tt.refused)) {
			t.Errorf("%s: %.20q of %d bytes, %v", name, got, len(got), err)
		}
	}
}

// A connection that breaks inside a form is a reason to retry, and no fault of the form.
func TestBrokenConnectionIsNotAFormError(t *testing.T) {
	broken := errors.New("reset")
	body := io.MultiReader(strings.NewReader("--x\r\nContent-Disposition: form-data; name=text\r\n\r\ndisk"),
		iotest.ErrReader(broken))
	if _, err := readHookBody(http.Header{"Content-Type": {"multipart/form-data; boundary=x"}}, body); !errors.Is(err, broken) {
		t.Errorf("got %v, want the error of the connection", err)
	}
}
