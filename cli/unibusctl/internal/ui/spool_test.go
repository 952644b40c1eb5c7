package ui

import (
	"io"
	"strings"
	"testing"
)

// A spooled upload can be read repeatedly, and is encrypted on disk.
func TestSpoolFileIsEncrypted(t *testing.T) {
	text := strings.Repeat("hunter2 ", 10_000)
	s, err := newSpoolFile(strings.NewReader(text), make([]byte, secretSize))
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	if disk, err := io.ReadAll(s.file); err != nil || len(disk) != len(text) || strings.Contains(string(disk), "hunter2") {
		t.Errorf("the disk has %.40q: %v", disk, err)
	}
	for range 2 {
		if _, err := s.Seek(0, io.SeekStart); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(s); err != nil || string(got) != text {
			t.Errorf("the room gets %.40q: %v", got, err)
		}
	}
}
