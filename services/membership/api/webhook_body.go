package api

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"errors"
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
	"unibus.internal/bus/hook"
)

// Webhook senders encode their text in many ways: compressed, in another character set, or as a form
// field. This file decodes those bodies.

// hookBody is what a webhook keeps of a request body.
type hookBody struct {
	data      []byte
	truncated bool
	fromForm  bool  // data is the message field of a multipart form
	formErr   error // why the form has no such field
}

// readHookBody reads a webhook's request body, keeping as much as readWithinLimit allows. It always reads to the end,
// because a signature covers the whole body. From an uncompressed multipart form it keeps only the message field. It
// returns an error only if reading from the connection fails.
func readHookBody(h http.Header, body io.Reader) (b hookBody, err error) {
	source := &stickyReader{r: body}
	if boundary, ok := formBoundary(h); ok && h.Get("Content-Encoding") == "" {
		field, err := readFormField(source, boundary, false /* truncated */)
		b = hookBody{data: field.value, truncated: field.truncated, fromForm: true, formErr: err}
	} else {
		b.data, b.truncated, _ = readWithinLimit(source) // the copy below returns the error
	}

	unreadBytes, err := io.Copy(io.Discard, source)
	b.truncated = b.truncated || (unreadBytes > 0 && !b.fromForm)
	return b, err
}

// readWithinLimit reads up to maxHookBodySize bytes from r, or up to maxAlertsBodySize if the data begins like an
// Alertmanager document. truncated reports whether r had more.
func readWithinLimit(r io.Reader) (data []byte, truncated bool, err error) {
	limit := maxHookBodySize
	data, err = io.ReadAll(io.LimitReader(r, maxHookBodySize+1))

	// If the data is over the limit, look at its beginning to see whether it has alerts.
	if err == nil && len(data) > limit && len(hook.Alerts(nil, data[:largeHookBodySize])) > 0 {
		limit = maxAlertsBodySize
		data, err = io.ReadAll(io.LimitReader(io.MultiReader(bytes.NewReader(data), r), maxAlertsBodySize+1))
	}
	return data[:min(len(data), limit)], len(data) > limit, err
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

// text returns the message in the body as UTF-8, and whether it was truncated. h is the request's header.
func (b hookBody) text(h http.Header) (text []byte, truncated bool, err error) {
	switch {
	case !b.fromForm:
		return decodeHookBody(h, b.data, b.truncated)
	case b.formErr != nil:
		return nil, false, b.formErr
	}

	// b.data is a form field that has already been extracted, so only its character set is left to convert.
	_, params, _ := mime.ParseMediaType(h.Get("Content-Type")) // formBoundary has parsed it
	text, err = toUTF8(params["charset"], b.data)
	return text, b.truncated, err
}

// decodeHookBody extracts the UTF-8 text of a webhook body, undoing compression, character set and form encoding.
// Decompressed data is subject to the size limits of readWithinLimit. bodyTruncated says that body is already
// incomplete, and truncated reports whether the text is. Errors have the code bus.Invalid and name the cause.
func decodeHookBody(h http.Header, body []byte, bodyTruncated bool) (text []byte, truncated bool, err error) {
	text, truncated, err = decompress(h.Get("Content-Encoding"), body, bodyTruncated)
	if err != nil {
		return nil, false, err
	}

	mediaType, params, err := mime.ParseMediaType(h.Get("Content-Type"))
	if err != nil {
		mediaType, params = "", nil // treat it as plain text
	}

	text, err = toUTF8(params["charset"], text)
	switch {
	case err != nil:
		return nil, false, err
	case mediaType == "multipart/form-data":
		var field formField
		field, err = readFormField(bytes.NewReader(text), params["boundary"], truncated)
		text = field.value
		truncated = field.truncated
	case mediaType == "application/x-www-form-urlencoded" && bytes.HasPrefix(text, []byte("payload=")):
		// GitHub and Slack put the message in the field "payload". Any other body is left as it is, because curl sends
		// every text with this content type.
		if i := bytes.LastIndexByte(text, '%'); truncated && i >= len(text)-2 { // the truncation split a %XX escape
			text = text[:i]
		}
		var form url.Values
		if form, err = url.ParseQuery(string(text)); err != nil {
			err = bus.E(bus.Invalid, "the form in the body cannot be read: %w", err)
		}
		text = []byte(form.Get("payload"))
	}
	return text, truncated, err
}

// decompress undoes the Content-Encoding of a webhook's body, within the size limits of readWithinLimit. bodyTruncated
// says that body is already incomplete, so that it may end abruptly. truncated reports whether the result is
// incomplete.
func decompress(encoding string, body []byte, bodyTruncated bool) (text []byte, truncated bool, err error) {
	var r io.Reader
	switch strings.ToLower(strings.TrimSpace(encoding)) {
	case "", "identity":
		return body, bodyTruncated, nil
	case "gzip", "x-gzip":
		r, err = gzip.NewReader(bytes.NewReader(body))
	case "deflate":
		r, err = zlib.NewReader(bytes.NewReader(body))
	default:
		return nil, false, bus.E(bus.Invalid, "unsupported Content-Encoding %.20q: send the body uncompressed, or with gzip", encoding)
	}

	if err == nil {
		text, truncated, err = readWithinLimit(r)
	}
	isExpectedEnd := bodyTruncated && errors.Is(err, io.ErrUnexpectedEOF)
	if err != nil && !isExpectedEnd {
		return nil, false, bus.E(bus.Invalid, "the body does not match its Content-Encoding: %w", err)
	}
	return text, truncated || bodyTruncated, nil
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
