package image

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func TestSilentServerEndsTheImport(t *testing.T) {
	defer func(old http.RoundTripper) { http.DefaultClient.Transport = old }(http.DefaultClient.Transport)
	const header = "HTTP/1.1 200 OK\r\nContent-Length: 9000000\r\n\r\n"
	for _, sent := range []string{"", header, header + string(noise(4<<20))} {
		synctest.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer server.Close()
			http.DefaultClient.Transport = &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return client, nil }}
			go func() {
				http.ReadRequest(bufio.NewReader(server))
				io.WriteString(server, sent)
			}()
			began := time.Now()
			if _, err := imported(t, "http://127.0.0.1/disk", OpenOptions{}); !errors.Is(err, errSilent) || time.Since(began) != maxSilence {
				t.Errorf("after %d bytes and %v: %v", len(sent), time.Since(began), err)
			}
		})
	}
}
