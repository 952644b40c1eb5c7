package appwatch

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/json"
	"io"
	"slices"

	"unibus.internal/bus"
)

// reportPrefix is followed by the name of the sender. The subject has the form unibus.ask.*.*, which every release's accounts.conf
// allows.
const reportPrefix = "unibus.ask.figures."

const (
	pageBytes      = 256 << 10 // well below the largest message, also in base64
	maxPages       = 128
	maxReportBytes = 256 << 20 // after decompression
)

// report is what a node sends in each round.
type report struct {
	Accounts map[bus.AppAccount]accountReport `json:"accounts"`
}

type accountReport struct {
	Limits      bus.AppAccountLimits `json:"limits"`
	Connections int                  `json:"connections"`       // to this node
	Reading     *reading             `json:"reading,omitempty"` // nil: the previous reading is still valid
	Sites       *siteReport          `json:"sites,omitempty"`
}

// page is one part of a compressed report.
type page struct {
	Report string `json:"report"` // a random ID
	Index  int    `json:"index"`
	Count  int    `json:"count"`
	Data   []byte `json:"data"`
}

// encodeReport returns the messages that carry r.
func encodeReport(r report) (messages [][]byte, err error) {
	var packed bytes.Buffer
	zip, _ := gzip.NewWriterLevel(&packed, gzip.BestSpeed) // the level is valid
	if err := json.NewEncoder(zip).Encode(r); err != nil {
		return nil, err
	}
	if err := zip.Close(); err != nil {
		return nil, err
	}
	id := rand.Text()
	parts := slices.Collect(slices.Chunk(packed.Bytes(), pageBytes))
	for i, part := range parts {
		message, err := json.Marshal(page{id, i, len(parts), part})
		if err != nil {
			return nil, err
		}
		messages = append(messages, message)
	}
	return messages, nil
}

// assembly collects the pages of one node's report.
type assembly struct {
	id     string
	next   int
	packed []byte
}

// add returns the report after its last page. A report that lacks a page is dropped.
func (a *assembly) add(message []byte) (r report, isWhole bool) {
	var p page
	if json.Unmarshal(message, &p) != nil || p.Count > maxPages {
		return r, false
	}
	if p.Index == 0 {
		*a = assembly{id: p.Report}
	}
	if p.Report != a.id || p.Index != a.next {
		return r, false
	}
	a.packed = append(a.packed, p.Data...)
	if a.next++; a.next < p.Count {
		return r, false
	}
	zip, err := gzip.NewReader(bytes.NewReader(a.packed))
	*a = assembly{}
	if err != nil || json.NewDecoder(io.LimitReader(zip, maxReportBytes)).Decode(&r) != nil {
		return report{}, false
	}
	for _, account := range r.Accounts {
		if account.Reading != nil && slices.Contains(account.Reading.Consumers, nil) {
			return report{}, false
		}
	}
	return r, true
}
