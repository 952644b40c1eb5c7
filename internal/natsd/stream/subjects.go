package stream

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// pageOverlap is the number of subjects that each page repeats from the previous one. The list has no gap as long as fewer
// subjects are deleted between two pages.
const pageOverlap = 1000

// Subjects returns the sorted subjects of a stream that match filter. It may miss subjects that are added during the call.
// It does its own paging: the server returns at most 100,000 subjects per response, and Stream.Info of nats.go may page
// forever while subjects are being added.
func Subjects(ctx context.Context, nc *nats.Conn, name, filter string) ([]string, error) {
	return allPages(func(offset int) ([]string, int, error) {
		body, err := json.Marshal(map[string]any{"subjects_filter": filter, "offset": offset})
		if err != nil {
			return nil, 0, err
		}
		m, err := nc.RequestWithContext(ctx, "$JS.API.STREAM.INFO."+name, body)
		if err != nil {
			return nil, 0, err
		}

		var response struct {
			Error *jetstream.APIError `json:"error"`
			Total int                 `json:"total"`
			State struct {
				Subjects map[string]uint64 `json:"subjects"`
			} `json:"state"`
		}
		switch err := json.Unmarshal(m.Data, &response); {
		case err != nil:
			return nil, 0, err
		case response.Error != nil:
			return nil, 0, response.Error
		}
		return slices.Sorted(maps.Keys(response.State.Subjects)), response.Total, nil
	})
}

// allPages fetches all pages of a sorted list that may change while it is read, and returns the sorted items. fetchPage
// returns the items from an offset on, and the length of the list.
func allPages(fetchPage func(offset int) (items []string, total int, err error)) ([]string, error) {
	seen := map[string]bool{}
	lastItem := ""
	for offset := 0; ; {
		page, total, err := fetchPage(offset)
		if err != nil {
			return nil, err
		}

		// Each page is requested so that it overlaps the previous one by pageOverlap items. If it doesn't, deletions
		// have shifted the list and items may have been skipped, so step back.
		if offset > 0 && (len(page) == 0 || page[0] > lastItem) {
			offset = max(0, offset-10*pageOverlap)
			continue
		}

		for _, s := range page {
			seen[s] = true
		}

		// Stop at the end of the list, or at a page so short that the next offset wouldn't advance.
		if offset+len(page) >= total || len(page) <= pageOverlap {
			return slices.Sorted(maps.Keys(seen)), nil
		}

		lastItem = page[len(page)-1]
		offset += len(page) - pageOverlap
	}
}
