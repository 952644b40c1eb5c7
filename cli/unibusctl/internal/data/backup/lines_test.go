package backup

import (
	"encoding/json"
	"reflect"
	"testing"
)

// decodeLine's shortcut for the field data gives the same result as json.Unmarshal, wherever the
// field's name occurs in a line.
func FuzzDecodeLine(f *testing.F) {
	for _, line := range []string{
		`{"key":"a","rev":3,"data":"eyJ2IjoxfQ==","at":"2026-11-25T10:00:03Z"}`,
		`{"key":"a","data":""}`,
		`{"key":"a","data":"b25l","data":"dHdv"}`,
		`{"key":"a","data":"b25l","data":"ABCD"}`,
		`{"key":"a","other":{"x":1,"data":"b25l"}}`,
		`{"key":"a,\"data\":\"b25l","data":"dHdv"}`,
		`{"key":"a","data":"b2\u0035l"}`,
		"{\"key\":\"a\",\"data\":\"b2\r5l\"}",
		`{"key":"a","data":"b25l"} x`,
	} {
		f.Add([]byte(line))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		var want backupLine
		wantErr := json.Unmarshal(line, &want)
		got, err := decodeLine(line)
		if (err == nil) != (wantErr == nil) || (err == nil && !reflect.DeepEqual(got, want)) {
			t.Errorf("%+v (%v), want %+v (%v)", got, err, want, wantErr)
		}
	})
}
