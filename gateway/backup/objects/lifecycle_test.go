package objects

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestBucketThatTakesOldObjectsAwayIsRefused(t *testing.T) {
	const on, expires = "<Status>Enabled</Status>", "<Expiration><Days>30</Days></Expiration>"
	for rule, refused := range map[string]bool{
		on + expires: true,
		on + "<Filter><Prefix>curve/a/packs</Prefix></Filter>" + expires:                                       true,
		on + "<Prefix>cur</Prefix><Transition><Days>9</Days><StorageClass>GLACIER</StorageClass></Transition>": true,
		on + "<Transition><Days>30</Days><StorageClass>STANDARD_IA</StorageClass></Transition>":                false,
		on + "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>":   false,
		on + "<Filter><Prefix>curve/ab</Prefix></Filter>" + expires:                                            false,
		on + "<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>" + expires:                              false,
		"<Status>Disabled</Status>" + expires:                                                                  false,
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, "<LifecycleConfiguration><Rule><ID>r</ID>%s</Rule></LifecycleConfiguration>", rule)
		}))
		s := connect(t, Location{URL: "s3://bucket/curve/a", Endpoint: server.URL, Region: "here", AccessKey: "user", SecretKey: "password"}, time.Minute)
		if err := CheckLifecycle(t.Context(), s); errors.Is(err, backend.ErrInvalid) != refused {
			t.Errorf("%s: %v", rule, err)
		}
		server.Close()
	}
}
