package ui

import (
	"bytes"
	"compress/gzip"
	"io/fs"
	"net/http"
	"strings"
	"sync"
)

// scriptHandler serves the web UI's static files, with the scripts compressed.
func scriptHandler(files fs.FS) http.Handler {
	scripts := map[string]http.Handler{} // by URL path
	names, _ := fs.Glob(files, "*.js")   // the pattern is valid
	for _, name := range names {
		script, _ := fs.ReadFile(files, name) // it is embedded in the program
		scripts["/"+name] = compressingHandler("text/javascript; charset=utf-8", script)
	}

	plain := http.FileServerFS(files)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if script, isScript := scripts[r.URL.Path]; isScript && r.Method == http.MethodGet {
			script.ServeHTTP(w, r)
			return
		}
		plain.ServeHTTP(w, r)
	})
}

// compressingHandler serves body, compressed if the browser accepts that. Compression matters because browsers aren't
// allowed to cache the files, and so load them all at each start, often through an ssh tunnel.
func compressingHandler(contentType string, body []byte) http.Handler {
	compressed := sync.OnceValue(func() []byte {
		var out bytes.Buffer
		w := gzip.NewWriter(&out)
		_, _ = w.Write(body) // into memory
		_ = w.Close()
		return out.Bytes()
	})

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", contentType)
		sent := body
		if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
			w.Header().Set("Content-Encoding", "gzip")
			sent = compressed()
		}
		_, _ = w.Write(sent) // the page may have closed the connection
	})
}
