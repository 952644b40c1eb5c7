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

// messageFields lists the form fields that can contain a webhook's message, in order of preference.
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

// readFormField extracts a webhook's message from a multipart form. It returns the field "payload", "text" or
// "message", in that order of preference (messageFields). A field with another name is used only if it is the form's
// only field. Errors have the code bus.Invalid.
//
// It keeps at most maxHookBodySize bytes of the chosen field, and sets the result's truncated flag if there was more.
// Attachments of any size may precede or follow it. isFormCut means that form is only the beginning of the body.
func readFormField(form io.Reader, boundary string, isFormCut bool) (formField, error) {
	// Each field gets a rank, and the lowest wins: 0 to 2 for the preferred names, and unlistedRank for any other.
	var best formField
	unlistedRank := len(messageFields)
	bestRank := unlistedRank + 1 // nothing found yet

	// fieldCount is 1 for as long as all fields have had the same name.
	firstName := ""
	fieldCount := 0

	for parts := multipart.NewReader(form, boundary); ; {
		part, err := parts.NextPart()
		if errors.Is(err, io.EOF) && !isFormCut {
			break
		}
		if err == nil {
			name := part.FormName()
			if fieldCount == 0 {
				firstName = name
			}
			if fieldCount == 0 || name != firstName {
				fieldCount++
			}

			rank := slices.Index(messageFields, name)
			if rank < 0 {
				rank = unlistedRank
			}

			// Read the field if it is the best so far. If a name is repeated, the last field wins.
			if rank <= bestRank && (rank < unlistedRank || fieldCount == 1) {
				best.value, err = io.ReadAll(io.LimitReader(part, maxHookBodySize+1))
				best.truncated = err != nil || len(best.value) > maxHookBodySize
				best.value = best.value[:min(len(best.value), maxHookBodySize)]
				bestRank = rank
			}
		}

		// Handle an error from either NextPart or ReadAll.
		if err != nil && isFormCut { // a truncated form is expected to end abruptly
			break
		}
		if err != nil {
			return formField{}, bus.E(bus.Invalid, "the form in the body cannot be read: %w", err)
		}
	}

	switch {
	case bestRank < unlistedRank, fieldCount == 1 && !isFormCut: // a preferred field, or the only field of a complete form
		return best, nil
	case isFormCut:
		return formField{}, bus.E(bus.Invalid,
			"the first %d MiB of the compressed form have no field called payload, text or message: send that field first, or the form uncompressed",
			maxHookBodySize>>20)
	}
	return formField{}, bus.E(bus.Invalid,
		"the form in the body has %d fields, and none is called payload, text or message", fieldCount)
}
