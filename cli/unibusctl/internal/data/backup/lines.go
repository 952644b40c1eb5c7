package backup

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"time"

	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// This file reads the lines of a backup's decrypted payload.

// span is a range of bytes in the payload. end is the offset after it.
type span struct{ start, end int64 }

// decodedLine is a line with its position.
type decodedLine struct {
	backupLine
	span
}

// Lines are passed between goroutines in groups, because passing a single line takes longer than decoding a short line.
const (
	lineGroupBytes = 256 << 10
	lineGroupsHeld = 2
)

// decodeLines returns the lines of r, and after them an error unless it has reached the end. It reads ahead, so that one processor
// decrypts while another uses the result.
func decodeLines(r io.Reader) iter.Seq2[decodedLine, error] {
	return func(yield func(decodedLine, error) bool) {
		groups := make(chan []decodedLine, lineGroupsHeld)
		stopped := make(chan struct{})
		var err error // set before groups is closed
		go func() {
			defer close(groups)
			err = sendLines(r, groups, stopped)
		}()
		defer func() {
			close(stopped)
			for range groups { // the caller may close the file once nobody reads it
			}
		}()
		for group := range groups {
			for _, l := range group {
				if !yield(l, nil) {
					return
				}
			}
		}
		if err != nil {
			yield(decodedLine{}, err)
		}
	}
}

func sendLines(r io.Reader, groups chan<- []decodedLine, stopped <-chan struct{}) error {
	var at span
	in := bufio.NewScanner(r)
	in.Buffer(make([]byte, 64<<10), maxLineBytes)
	in.Split(func(data []byte, isEnd bool) (int, []byte, error) {
		length, line, err := bufio.ScanLines(data, isEnd)
		at = span{at.end, at.end + int64(length)}
		return length, line, err
	})
	var group []decodedLine
	defer func() { groups <- group }()
	// After a failed read the last line may be incomplete.
	for n := 1; in.Scan() && in.Err() == nil; n++ {
		l, err := decodeLine(in.Bytes())
		if err != nil {
			return fmt.Errorf("the backup is corrupt: line %d cannot be read as a backup record", n)
		}
		group = append(group, decodedLine{l, at})
		if at.end-group[0].start < lineGroupBytes {
			continue
		}
		select {
		case groups <- group:
			group = nil
		case <-stopped:
			return nil
		}
	}
	return in.Err()
}

// decodeLine gives the same result as json.Unmarshal, but faster. json.Unmarshal looks at each character of the field data, which
// would take most of a restore's time.
func decodeLine(line []byte) (l backupLine, err error) {
	if rest, data, ok := cutData(line); ok && json.Unmarshal(rest, &l) == nil && string(l.Data) == dataMark {
		l.Data = data
		return l, nil
	}
	l = backupLine{}
	err = json.Unmarshal(line, &l)
	return l, err
}

// dataMark replaces the data while the rest of a line is decoded. If the decoded line has dataMark as its data,
// cutData has cut out the right field.
const (
	dataMark        = "\x00\x10\x83"
	encodedDataMark = "ABCD"
)

// cutData decodes the field data, and returns the line with dataMark in its place.
func cutData(line []byte) (rest, data []byte, ok bool) {
	const field = `,"data":"`
	before, after, _ := bytes.Cut(line, []byte(field))
	end := bytes.IndexByte(after, '"')
	if end < 0 || hasLineEnd(after[:end]) {
		return nil, nil, false
	}
	mayHaveMark := bytes.Contains(before, []byte(encodedDataMark)) || bytes.Contains(after[end:], []byte(encodedDataMark))
	hasEscapes := slices.Contains(before, '\\') || slices.Contains(after[end:], '\\')
	if mayHaveMark || hasEscapes {
		return nil, nil, false
	}
	data, err := base64.StdEncoding.AppendDecode([]byte{}, after[:end])
	return slices.Concat(before, []byte(field+encodedDataMark), after[end:]), data, err == nil
}

// hasLineEnd reports whether text has a character that base64 skips, and JSON forbids.
func hasLineEnd(text []byte) bool {
	return bytes.IndexByte(text, '\r') >= 0 || bytes.IndexByte(text, '\n') >= 0
}

// lineHandler holds the callbacks that scanLines calls for each part and record. Only onRecord is required.
type lineHandler struct {
	onPartBegin func(rescue.Part) error
	onRecord    func(part string, r stream.Record) error
	onPartEnd   func(part string, e stream.Extent) error // e.Messages is the number of records in the part

	position *span // is set to the line that a callback is called for
	until    int64 // unless 0, the scan ends at this offset
}

// scanLines reads a backup's decrypted payload and passes each part and record to h. The data passed to h is complete only if
// scanLines returns no error.
func scanLines(r io.Reader, h lineHandler) (from snapshotInfo, counts []PartCount, err error) {
	counts = []PartCount{}
	open := ""
	count := 0
	ended := false
	n := 0
	for l, err := range decodeLines(r) {
		if err != nil {
			return from, nil, err
		}
		n++
		if h.position != nil {
			*h.position = l.span
		}
		at := time.Time{}
		if l.At != nil {
			at = *l.At
		}
		switch {
		case ended:
			return from, nil, fmt.Errorf("the backup is corrupt: line %d comes after the end marker of its contents", n)
		case n == 1 && levelForVersion(l.Snapshot) != 0:
			from = snapshotInfo{at, levelForVersion(l.Snapshot)}
		case n == 1:
			return from, nil, fmt.Errorf("the backup has storage format version %d, but this release supports only versions %d to %d: "+
				"use a newer unibusctl",
				l.Snapshot, stream.FirstLevel, stream.NewestLevel)
		case l.Part != "" && open == "":
			open = l.Part
			count = 0
			if h.onPartBegin != nil {
				err = h.onPartBegin(rescue.Part{Name: l.Part, Stream: l.Stream, Created: at})
			}
		case l.Key != "" && open != "":
			count++
			switch {
			case l.Deleted:
				l.Data = nil
			case l.Data == nil:
				l.Data = []byte{}
			}
			err = h.onRecord(open, stream.Record{Key: l.Key, Revision: l.Revision, At: at, Value: l.Data, Header: l.Header})
		case l.End != "" && l.Count != nil && open != "" && l.End == open && *l.Count == count:
			counts = append(counts, PartCount{open, count})
			if h.onPartEnd != nil {
				err = h.onPartEnd(open, stream.Extent{Messages: uint64(count), FirstSeq: l.FirstSeq, LastSeq: l.LastSeq})
			}
			open = ""
		case l.End == "snapshot" && l.Count != nil && open == "" && *l.Count == len(counts):
			ended = true
		default:
			return from, nil, fmt.Errorf("the backup is corrupt: line %d is out of place in its decrypted contents", n)
		}
		if err != nil || l.end == h.until {
			return from, counts, err
		}
	}
	if !ended {
		return from, nil, errors.New("the backup data ends too early, so it is incomplete")
	}
	return from, counts, nil
}

// scanRooms is scanLines for a backup that has been checked. It does not read what comes after the rooms.
func (b *decodedBackup) scanRooms(h lineHandler) error {
	h.until = b.roomsEnd
	_, _, err := scanLines(io.NewSectionReader(b.payload, 0, b.payload.Size()), h)
	return err
}

// readMessages calls each for the messages of an account's stream, and reads nothing else of the backup.
func (b *decodedBackup) readMessages(s *savedStream, each func(streamio.Message) error) error {
	for l, err := range decodeLines(io.NewSectionReader(b.payload, s.records.start, s.records.end-s.records.start)) {
		if err == nil && l.Key == keyMessages {
			err = readBatch(l.Data, each)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
