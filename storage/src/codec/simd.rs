//! Chooses between two compilations of a kernel at run time: one for AVX2, and the portable one.

#[cfg(test)]
thread_local! {
    /// Makes this thread use the portable kernels.
    pub(crate) static FORCE_PORTABLE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Runs `kernel` with AVX2 if the processor has it. Only inlined code benefits, so the closure and the functions that
/// it calls need `#[inline(always)]`.
#[inline]
pub(crate) fn vectorize<T>(kernel: impl FnOnce() -> T) -> T {
    #[cfg(test)]
    if FORCE_PORTABLE.get() {
        return kernel();
    }
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        #[target_feature(enable = "avx2")]
        fn run_with_avx2<T>(kernel: impl FnOnce() -> T) -> T {
            kernel()
        }
        // SAFETY: The function requires only that the processor has AVX2.
        #[expect(unsafe_code)]
        return unsafe { run_with_avx2(kernel) };
    }
    kernel()
}
