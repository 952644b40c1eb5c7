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
		var answer struct {
			Error *jetstream.APIError `json:"error"`
			Total int                 `json:"total"`
			State struct {
				Subjects map[string]uint64 `json:"subjects"`
			} `json:"state"`
		}
		switch err := json.Unmarshal(m.Data, &answer); {
		case err != nil:
			return nil, 0, err
		case answer.Error != nil:
			return nil, 0, answer.Error
		}
		return slices.Sorted(maps.Keys(answer.State.Subjects)), answer.Total, nil
	})
}

// allPages merges the pages of a sorted list that changes while it is read. page returns the items from an offset on,
// and the length of the list.
func allPages(page func(offset int) (some []string, total int, err error)) ([]string, error) {
	all := map[string]bool{}
	last := ""
	for offset := 0; ; {
		some, total, err := page(offset)
		if err != nil {
			return nil, err
		}
		if offset > 0 && (len(some) == 0 || some[0] > last) {
			offset = max(0, offset-10*pageOverlap)
			continue
		}
		for _, s := range some {
			all[s] = true
		}
		if offset+len(some) >= total || len(some) <= pageOverlap {
			return slices.Sorted(maps.Keys(all)), nil
		}
		last = some[len(some)-1]
		offset += len(some) - pageOverlap
	}
}
