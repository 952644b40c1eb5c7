package api

import (
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"slices"

	"unibus.internal/bus"
)

// messageFields are the fields of a form that can hold the message of a webhook, the best first.
var messageFields = []string{"payload", "text", "message"}

// formField is the field of a multipart form that holds the message.
type formField struct {
	value     []byte
	truncated bool // the field was longer than value
}

// formBoundary returns the boundary if the body is a multipart form.
func formBoundary(h http.Header) (boundary string, ok bool) {
	kind, params, err := mime.ParseMediaType(h.Get("Content-Type"))
	return params["boundary"], err == nil && kind == "multipart/form-data"
}

// readFormField returns the best of messageFields, or the only field of the form. It keeps at most
// maxHookBodySize bytes of one field, so attachments of any size may come before or after it. truncated
// says that form is only the beginning of the body. The error is Invalid.
func readFormField(form io.Reader, boundary string, truncated bool) (formField, error) {
	var best formField
	unnamed := len(messageFields)
	bestRank, firstName, fields := unnamed+1, "", 0
	for parts := multipart.NewReader(form, boundary); ; {
		part, err := parts.NextPart()
		if errors.Is(err, io.EOF) && !truncated {
			break
		}
		if err == nil {
			name := part.FormName()
			if fields == 0 {
				firstName = name
			}
			if fields == 0 || name != firstName {
				fields++
			}
			rank := slices.Index(messageFields, name)
			if rank < 0 {
				rank = unnamed
			}
			if rank <= bestRank && (rank < unnamed || fields == 1) { // of fields with one name, the last counts
				best.value, err = io.ReadAll(io.LimitReader(part, maxHookBodySize+1))
				best.truncated = err != nil || len(best.value) > maxHookBodySize
				best.value, bestRank = best.value[:min(len(best.value), maxHookBodySize)], rank
			}
		}
		if err != nil && truncated {
			break
		}
		if err != nil {
			return formField{}, bus.E(bus.Invalid, "the form in the body cannot be read: %w", err)
		}
	}
	switch {
	case bestRank < unnamed, fields == 1 && !truncated:
		return best, nil
	case truncated:
		return formField{}, bus.E(bus.Invalid,
			"the first %d MiB of the compressed form have no field called payload, text or message: send that field first, or the form uncompressed",
			maxHookBodySize>>20)
	}
	return formField{}, bus.E(bus.Invalid,
		"the form in the body has %d fields, and none is called payload, text or message", fields)
}
