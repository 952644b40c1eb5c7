package webhook

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"unibus.internal/bus"
	"unibus.internal/internal/hook"
)

// Webhook senders encode their text in many ways: compressed, in another character set, or as a form
// field. This file decodes those bodies.

var errHookBodyTooLarge = fmt.Errorf("the body is larger than %d MiB", maxHookBodySize>>20)

// hookBody is what a webhook keeps of a request body.
type hookBody struct {
	data     []byte
	fromForm bool  // data is the message field of a multipart form
	err      error // why there is no data; reported only once the sender is authenticated

	// oversizedAlert is set if the body is a notification of alerts that exceeds maxHookBodySize.
	oversizedAlert *hook.Message
}

// readHookBody reads a webhook's request body. It always reads to the end, because a signature covers the whole body.
// From an uncompressed multipart form it keeps only the message field. It returns an error only if reading from the
// connection fails.
func readHookBody(h http.Header, body io.Reader) (hookBody, error) {
	var b hookBody
	source := &stickyReader{r: body}
	if boundary, ok := formBoundary(h); ok && h.Get("Content-Encoding") == "" {
		b.fromForm = true
		b.data, b.err = readFormField(source, boundary)
	} else {
		b.data, b.err = readWithinLimit(source)
		if errors.Is(b.err, errHookBodyTooLarge) {
			b.oversizedAlert = hook.ReadOversized(io.MultiReader(bytes.NewReader(b.data), source))
			b.data = nil
		}
	}

	_, err := io.Copy(io.Discard, source)
	return b, err
}

// readWithinLimit reads all of r. If r has more than maxHookBodySize bytes, it returns errHookBodyTooLarge and the bytes
// that it has read.
func readWithinLimit(r io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxHookBodySize+1))
	if len(data) > maxHookBodySize {
		return data, errHookBodyTooLarge
	}
	return data, err
}

// stickyReader repeats the first error of r, so that a parser cannot hide a broken connection.
type stickyReader struct {
	r   io.Reader
	err error
}

func (s *stickyReader) Read(p []byte) (n int, err error) {
	if s.err == nil {
		n, s.err = s.r.Read(p)
	}
	return n, s.err
}

// text returns the message in the body as UTF-8. h is the request's header. An error is errHookBodyTooLarge, or has the
// code bus.Invalid.
func (b hookBody) text(h http.Header) ([]byte, error) {
	if b.err != nil {
		return nil, b.err
	}
	if !b.fromForm {
		return decodeHookBody(h, b.data)
	}

	// b.data is a form field that has already been extracted, so only its character set is left to convert.
	_, params, _ := mime.ParseMediaType(h.Get("Content-Type")) // formBoundary has parsed it
	return toUTF8(params["charset"], b.data)
}

// decodeHookBody extracts the UTF-8 text of a webhook body, undoing compression, character set and form encoding.
func decodeHookBody(h http.Header, body []byte) ([]byte, error) {
	text, err := decompress(h.Get("Content-Encoding"), body)
	if err != nil {
		return nil, err
	}

	mediaType, params, err := mime.ParseMediaType(h.Get("Content-Type"))
	if err != nil {
		mediaType, params = "", nil // treat it as plain text
	}

	text, err = toUTF8(params["charset"], text)
	switch {
	case err != nil:
		return nil, err
	case mediaType == "multipart/form-data":
		return readFormField(bytes.NewReader(text), params["boundary"])
	case mediaType == "application/x-www-form-urlencoded" && bytes.HasPrefix(text, []byte("payload=")):
		// GitHub and Slack put the message in the field "payload". Any other body is left as it is, because curl sends
		// every text with this content type.
		form, err := url.ParseQuery(string(text))
		if err != nil {
			return nil, bus.E(bus.Invalid, "the form in the body cannot be read: %w", err)
		}
		return []byte(form.Get("payload")), nil
	}
	return text, nil
}

// decompress undoes the Content-Encoding of a webhook's body. It returns errHookBodyTooLarge if the result would exceed
// maxHookBodySize.
func decompress(encoding string, body []byte) (text []byte, err error) {
	var r io.Reader
	switch strings.ToLower(strings.TrimSpace(encoding)) {
	case "", "identity":
		return body, nil
	case "gzip", "x-gzip":
		r, err = gzip.NewReader(bytes.NewReader(body))
	case "deflate":
		r, err = zlib.NewReader(bytes.NewReader(body))
	default:
		return nil, bus.E(bus.Invalid, "unsupported Content-Encoding %.20q: send the body uncompressed, or with gzip", encoding)
	}

	if err != nil {
		return nil, bus.E(bus.Invalid, "the body does not match its Content-Encoding: %w", err)
	}

	text, err = readWithinLimit(r)
	if err != nil && !errors.Is(err, errHookBodyTooLarge) {
		return nil, bus.E(bus.Invalid, "the body does not match its Content-Encoding: %w", err)
	}
	return text, err
}

// toUTF8 converts text from the declared charset, which may be "", to UTF-8. A byte order mark overrides the charset,
// and is removed.
func toUTF8(charset string, text []byte) ([]byte, error) {
	var decoder transform.Transformer = transform.Nop

	// Text that is valid UTF-8 is taken as such, whatever the declared charset, unless that is UTF-16.
	claimsUTF16 := strings.HasPrefix(strings.ToLower(charset), "utf-16")
	if claimsUTF16 || (charset != "" && !utf8.Valid(text)) {
		encoding, err := htmlindex.Get(charset)
		if err != nil {
			return nil, bus.E(bus.Invalid, "the body has the charset %.20q: send it in UTF-8", charset)
		}
		decoder = encoding.NewDecoder()
	}

	text, _, err := transform.Bytes(unicode.BOMOverride(decoder), text)
	if err != nil {
		return nil, bus.E(bus.Invalid, "the body is not valid in its declared charset %.20q: %w", charset, err)
	}
	return text, nil
}
