package curvesnap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	dialTimeout = 2 * time.Second
	// callTimeout bounds the calls that only record a task. Clone and Recover answer once they have created every
	// chunk of the new volume, and have cloneTimeout for that.
	callTimeout  = 4 * time.Second
	cloneTimeout = 5 * time.Minute
)

// Client makes calls as one user. Its methods may be called concurrently.
type Client struct {
	user string
	http *http.Transport
}

// New returns a client. It keeps no connections, so it needs no close, and package http never repeats a call.
func New(user string, dial func(ctx context.Context, address string) (net.Conn, error)) *Client {
	return &Client{user, &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		return dial(ctx, address)
	}}}
}

// CheckValue returns ErrInvalid for text that cannot be an argument. The server does not decode escapes in a URL.
func CheckValue(text string) error {
	if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' || r == '&' || r == '#' }) {
		return fmt.Errorf("%w: %.200q: Curve's snapshot server takes only names in ASCII without spaces, '&' and '#': choose another name", backend.ErrInvalid, text)
	}
	return nil
}

// Call makes a call at the server with an address. If the server refuses, the error is a Code. Other errors are
// ErrUnreachable or ErrInvalid.
func (c *Client) Call(ctx context.Context, address string, action Action, query Query) (Answer, error) {
	arguments := Query{"Action": string(action), "Version": "0.0.6", "User": c.user, "Limit": strconv.Itoa(maxEntries)}
	maps.Copy(arguments, query)
	var pairs []string
	for name, value := range arguments {
		if err := CheckValue(value); err != nil {
			return Answer{}, err
		} else if value != "" {
			pairs = append(pairs, name+"="+value)
		}
	}
	timeout := callTimeout
	if action == Clone || action == Recover {
		timeout = cloneTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	request := &http.Request{Header: http.Header{}, URL: &url.URL{Scheme: "http", Host: address, Path: Path, RawQuery: strings.Join(pairs, "&")}}
	response, err := c.http.RoundTrip(request.WithContext(ctx))
	if err != nil {
		return Answer{}, fmt.Errorf("%s is %w: %v", address, backend.ErrUnreachable, err)
	}
	defer response.Body.Close()
	answer, err := decode(response.Body)
	if errors.Is(err, errNoAnswer) { // for example, the error page of a proxy whose servers are down
		return Answer{}, fmt.Errorf("%s is %w: %v (HTTP status %d)", address, backend.ErrUnreachable, err, response.StatusCode)
	}
	return answer, err
}
