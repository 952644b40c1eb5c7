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

// reportPrefix is followed by the name of the sender. The subject has the form unibus.ask.*.*, which accounts.conf
// allows.
const reportPrefix = "unibus.ask.figures."

const (
	pageBytes      = 256 << 10 // well below the largest message, also in base64
	maxPages       = 128
	maxReportBytes = 256 << 20 // after decompression
)

// report is what a node sends to its peers after each round of polling.
type report struct {
	Accounts map[bus.AppAccount]accountReport `json:"accounts"`
}

type accountReport struct {
	Limits      bus.AppAccountLimits `json:"limits"`
	Connections int                  `json:"connections"`       // to this node
	Poll        *accountPoll         `json:"reading,omitempty"` // nil if the previous poll is still valid
	Sites       *siteReport          `json:"sites,omitempty"`
}

// reportPage is one part of a compressed report.
type reportPage struct {
	ReportID string `json:"report"` // random
	Index    int    `json:"index"`
	Count    int    `json:"count"`
	Data     []byte `json:"data"`
}

// encodeReport compresses r and splits it into pages, each small enough for one NATS message.
func encodeReport(r report) (messages [][]byte, err error) {
	var compressed bytes.Buffer
	gzipWriter, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed) // the level is valid
	if err := json.NewEncoder(gzipWriter).Encode(r); err != nil {
		return nil, err
	}
	if err := gzipWriter.Close(); err != nil {
		return nil, err
	}

	id := rand.Text()
	parts := slices.Collect(slices.Chunk(compressed.Bytes(), pageBytes))
	for i, part := range parts {
		message, err := json.Marshal(reportPage{id, i, len(parts), part})
		if err != nil {
			return nil, err
		}
		messages = append(messages, message)
	}
	return messages, nil
}

// reportAssembler collects the pages of one node's report.
type reportAssembler struct {
	id         string
	next       int // index of the page expected next
	compressed []byte
}

// add takes the next page of a peer's report. After the last page, it returns the decoded report and true. A report
// that is invalid or misses a page is dropped.
func (a *reportAssembler) add(message []byte) (r report, isComplete bool) {
	var page reportPage
	if json.Unmarshal(message, &page) != nil || page.Count > maxPages {
		return r, false
	}

	if page.Index == 0 {
		*a = reportAssembler{id: page.ReportID}
	}
	if page.ReportID != a.id || page.Index != a.next {
		return r, false
	}
	a.compressed = append(a.compressed, page.Data...)
	a.next++
	if a.next < page.Count {
		return r, false
	}

	compressed := a.compressed
	*a = reportAssembler{}
	return decompressReport(compressed)
}

// decompressReport decodes a peer's complete report, and returns false if it is invalid.
func decompressReport(compressed []byte) (r report, ok bool) {
	gzipReader, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return report{}, false
	}
	if err := json.NewDecoder(io.LimitReader(gzipReader, maxReportBytes)).Decode(&r); err != nil {
		return report{}, false
	}

	// Reject null consumer records, which later code would dereference.
	for _, account := range r.Accounts {
		if account.Poll != nil && slices.Contains(account.Poll.Consumers, nil) {
			return report{}, false
		}
	}
	return r, true
}
