package webhook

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

// formBoundary returns the boundary if the body is a multipart form.
func formBoundary(h http.Header) (boundary string, ok bool) {
	kind, params, err := mime.ParseMediaType(h.Get("Content-Type"))
	return params["boundary"], err == nil && kind == "multipart/form-data"
}

// readFormField extracts a webhook's message from a multipart form. It returns the field "payload", "text" or
// "message", in that order of preference (messageFields). A field with another name is used only if it is the form's
// only field.
//
// Attachments of any size may precede or follow the chosen field. If that field exceeds maxHookBodySize, the error is
// errHookBodyTooLarge. Other errors have the code bus.Invalid.
func readFormField(form io.Reader, boundary string) ([]byte, error) {
	// Each field gets a rank, and the lowest wins: 0 to 2 for the preferred names, and unlistedRank for any other.
	var best []byte
	unlistedRank := len(messageFields)
	bestRank := unlistedRank + 1 // nothing found yet

	// fieldCount is 1 for as long as all fields have had the same name.
	firstName := ""
	fieldCount := 0

	for parts := multipart.NewReader(form, boundary); ; {
		part, err := parts.NextPart()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, bus.E(bus.Invalid, "the form in the body cannot be read: %w", err)
		}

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

		// Read the field if it is the best so far. If a name is repeated, the last field wins. A field that is too
		// large isn't an error yet, because a better one may follow.
		if rank <= bestRank && (rank < unlistedRank || fieldCount == 1) {
			bestRank = rank
			if best, err = io.ReadAll(io.LimitReader(part, maxHookBodySize+1)); err != nil {
				return nil, bus.E(bus.Invalid, "the form in the body cannot be read: %w", err)
			}
		}
	}

	switch {
	case bestRank >= unlistedRank && fieldCount != 1:
		return nil, bus.E(bus.Invalid, "the form in the body has %d fields, and none is called payload, text or message", fieldCount)
	case len(best) > maxHookBodySize:
		return nil, errHookBodyTooLarge
	}
	return best, nil
}
