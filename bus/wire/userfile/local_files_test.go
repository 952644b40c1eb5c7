package userfile

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"unibus.internal/bus"
)

const (
	unixText    = "# Z\u00fcrich \U0001F469\nNODE_1=\"n1\"\n"
	windowsText = "# Z\u00fcrich \U0001F469\r\nNODE_1=\"n1\"\r\n"
)

// textReaders are the functions through which users' text files are read.
var textReaders = map[string]func(string) ([]byte, error){"ReadText": ReadText, "ReadSecret": ReadSecret, "ReadCA": ReadCA}

func encodeUTF16(order binary.AppendByteOrder, text string) []byte {
	var data []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		data = order.AppendUint16(data, unit)
	}
	return data
}

func writeTextFile(t *testing.T, data []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Text gives the same result for every encoding and line ending that editors use.
func TestTextNormalizesEncodings(t *testing.T) {
	for name, saved := range map[string][]byte{
		"as it is":    []byte(unixText),
		"Windows":     []byte(windowsText),
		"old Mac":     []byte(strings.ReplaceAll(unixText, "\n", "\r")),
		"with a mark": []byte("\ufeff" + unixText),
		"Notepad":     []byte("\ufeff" + windowsText),
		"UTF-16 LE":   encodeUTF16(binary.LittleEndian, "\ufeff"+windowsText),
		"UTF-16 BE":   encodeUTF16(binary.BigEndian, "\ufeff"+windowsText),
	} {
		if got := NormalizeText(saved); string(got) != unixText {
			t.Errorf("%s: %q", name, got)
		}
		for reader, read := range textReaders {
			if got, err := read(writeTextFile(t, saved)); err != nil || string(got) != unixText {
				t.Errorf("%s, %s: %q, %v", name, reader, got, err)
			}
		}
	}
}

func TestNormalizeTextKeepsOtherBytes(t *testing.T) {
	for _, same := range []string{"", "x", "\xff", "\xef\xbb", "Z\xfcrich", "\x00\x00", "a\x00b\x00", "a\rb\n"} {
		data := []byte(same)
		if got := NormalizeText(data); string(got) != same || string(data) != same {
			t.Errorf("%q becomes %q, and the argument %q", same, got, data)
		}
	}
}

func TestUTF16WithoutByteOrderMarkIsRejected(t *testing.T) {
	for _, order := range []binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian} {
		path := writeTextFile(t, encodeUTF16(order, windowsText))
		for reader, read := range textReaders {
			got, err := read(path)
			if got != nil || bus.CodeOf(err) != bus.Invalid {
				t.Fatalf("%s, %s: %q, %v", order, reader, got, err)
			}
			for _, want := range []string{path, "UTF-16 without a byte order mark", "save it as UTF-8"} {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("%s, %s: %q doesn't contain %q", order, reader, err, want)
				}
			}
		}
	}
}
