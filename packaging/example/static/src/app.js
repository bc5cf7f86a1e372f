navigator.sendBeacon("/beacon?page=" + encodeURIComponent("version 1"));
