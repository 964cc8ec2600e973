package s3test

import (
	"bytes"
	"crypto/md5"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// Locked is a server whose bucket has versions and object lock, which gofakes3 lacks. It keeps its objects in memory.
// Its clock advances by a second with each change, and otherwise only by Pass.
type Locked struct {
	*Server

	mu       sync.Mutex // guards the fields below
	now      time.Time
	rule     retention // Until is unused
	days     int
	versions map[string][]*version // by key, newest first
}

type retention struct {
	XMLName xml.Name `xml:"Retention"`
	Mode    string
	Until   time.Time `xml:"RetainUntilDate"`
}

type version struct {
	at   time.Time // also its ID
	data []byte    // nil for a delete marker
	retention
}

func (v *version) id() string { return strconv.FormatInt(v.at.Unix(), 10) }

// StartLocked runs a server until the test ends. Its default retention is in compliance mode.
func StartLocked(t testing.TB, now time.Time, days int) *Locked {
	l := &Locked{Server: &Server{}, now: now, versions: map[string][]*version{}}
	l.s3 = http.HandlerFunc(l.answer)
	l.SetFault(nil)
	l.SetDefault("COMPLIANCE", days)
	server := httptest.NewServer(http.HandlerFunc(l.serve))
	t.Cleanup(server.Close)
	l.URL = server.URL
	return l
}

// SetDefault changes the default retention. The mode "" removes it.
func (l *Locked) SetDefault(mode string, days int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rule.Mode, l.days = mode, days
}

// Pass advances the clock, and removes every version that is not locked then, except for delete markers.
func (l *Locked) Pass(d time.Duration) (now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now = l.now.Add(d)
	for key, all := range l.versions {
		l.versions[key] = slices.DeleteFunc(all, func(v *version) bool { return v.data != nil && v.Until.Before(l.now) })
	}
	return l.now
}

// Forge overwrites the objects whose keys contain part with zeros of the same size.
func (l *Locked) Forge(part string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, all := range l.versions {
		if strings.Contains(key, part) && len(all) > 0 && all[0].data != nil {
			l.add(key, make([]byte, len(all[0].data)))
		}
	}
}

// Replace gives new versions to all objects whose keys contain part. Without data, these are delete markers.
func (l *Locked) Replace(part string, data []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(l.versions)) {
		if strings.Contains(key, part) {
			l.add(key, data)
		}
	}
}

func (l *Locked) add(key string, data []byte) *version {
	l.now = l.now.Add(time.Second)
	v := &version{l.now, data, retention{Mode: l.rule.Mode, Until: l.now.AddDate(0, 0, l.days)}}
	l.versions[key] = slices.Insert(l.versions[key], 0, v)
	return v
}

func (l *Locked) answer(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w.Header().Set("Date", l.now.Format(http.TimeFormat))
	key, q := strings.TrimPrefix(r.URL.Path, "/"+Bucket+"/"), r.URL.Query()
	body, _ := io.ReadAll(r.Body)
	found := slices.IndexFunc(l.versions[key], func(v *version) bool { return !q.Has("versionId") || q.Get("versionId") == v.id() })
	switch {
	case q.Has("object-lock") && l.rule.Mode == "":
		fmt.Fprint(w, "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>")
	case q.Has("object-lock"):
		fmt.Fprintf(w, "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>%s</Mode><Days>%d</Days>"+
			"</DefaultRetention></Rule></ObjectLockConfiguration>", l.rule.Mode, l.days)
	case q.Has("versions"), q.Has("list-type"):
		l.list(w, q.Get("prefix"), q.Has("versions"))
	case key == "":
		Refuse(w, http.StatusNotImplemented, "NotImplemented", "no such setting")
	case r.Method == http.MethodPut && !q.Has("retention"):
		w.Header().Set("X-Amz-Version-Id", l.add(key, body).id())
	case r.Method == http.MethodDelete:
		l.add(key, nil)
		w.WriteHeader(http.StatusNoContent)
	case found < 0 || l.versions[key][found].data == nil:
		Refuse(w, http.StatusNotFound, "NoSuchKey", "no such key")
	default:
		l.answerFor(w, r, l.versions[key][found], body)
	}
}

func (l *Locked) answerFor(w http.ResponseWriter, r *http.Request, v *version, body []byte) {
	var next retention
	switch {
	case !r.URL.Query().Has("retention"):
		w.Header().Set("X-Amz-Version-Id", v.id())
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("Etag", fmt.Sprintf(`"%x"`, md5.Sum(v.data)))
		http.ServeContent(w, r, "", v.at, bytes.NewReader(v.data))
	case r.Method == http.MethodGet:
		_ = xml.NewEncoder(w).Encode(v.retention) // the client notices a failure
	case xml.Unmarshal(body, &next) != nil, v.Until.After(l.now) && (next.Mode != v.Mode || next.Until.Before(v.Until)):
		Refuse(w, http.StatusForbidden, "AccessDenied", "Access Denied")
	default:
		v.retention = next
	}
}

func (l *Locked) list(w io.Writer, prefix string, withVersions bool) {
	root := map[bool]string{false: "ListBucketResult", true: "ListVersionsResult"}[withVersions]
	fmt.Fprintf(w, "<%s>", root)
	for _, key := range slices.Sorted(maps.Keys(l.versions)) {
		for i, v := range l.versions[key] {
			tag := "Version"
			switch {
			case !strings.HasPrefix(key, prefix), !withVersions && (i > 0 || v.data == nil):
				continue
			case !withVersions:
				tag = "Contents"
			case v.data == nil:
				tag = "DeleteMarker"
			}
			fmt.Fprintf(w, "<%s><Key>%s</Key><VersionId>%s</VersionId><LastModified>%s</LastModified><Size>%d</Size><ETag>%x</ETag></%[1]s>",
				tag, key, v.id(), v.at.Format(time.RFC3339), len(v.data), md5.Sum(v.data))
		}
	}
	fmt.Fprintf(w, "</%s>", root)
}
