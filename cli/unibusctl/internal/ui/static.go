package ui

import (
	"bytes"
	"compress/gzip"
	"io/fs"
	"net/http"
	"strings"
	"sync"
)

// scriptHandler serves the web UI's static files, with the scripts compressed. Compression matters because browsers
// aren't allowed to cache the files, and so load them all at each start, often through an ssh tunnel.
func scriptHandler(files fs.FS) http.Handler {
	compressed := map[string]func() []byte{} // by URL path; each script is compressed on first use
	names, _ := fs.Glob(files, "*.js")       // the pattern is valid
	for _, name := range names {
		compressed["/"+name] = sync.OnceValue(func() []byte {
			script, _ := fs.ReadFile(files, name) // it is embedded in the program
			var out bytes.Buffer
			w := gzip.NewWriter(&out)
			_, _ = w.Write(script) // into memory
			_ = w.Close()
			return out.Bytes()
		})
	}

	plain := http.FileServerFS(files)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, isScript := compressed[r.URL.Path]
		if !isScript || r.Method != http.MethodGet || !strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
			plain.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Content-Type", "text/javascript; charset=utf-8")
		w.Header().Set("Content-Encoding", "gzip")
		_, _ = w.Write(body()) // the page may have closed the connection
	})
}
