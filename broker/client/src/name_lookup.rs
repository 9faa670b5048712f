//! Keeps a static program from loading the host's name service modules. They are built for the
//! host's glibc, and crash a program that contains another one.

/// Makes a program with a static glibc look up hosts only in `/etc/hosts` and DNS, and users only
/// in `/etc/passwd`. Does nothing in other programs. Call it first in `main`.
#[allow(unsafe_code, reason = "glibc's own call has no safe form")]
pub fn use_builtin_name_lookup() {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
            // SAFETY: both are static C strings, as `nss.h` declares them. After a failure, the
            // host's configuration stays in use.
            unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        }
    }
}
