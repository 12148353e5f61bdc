//! Implements the async methods of DataFusion's traits without `#[async_trait]`, to save compile time.
//!
//! That attribute adds bounds between a method's lifetimes. Under such bounds the compiler does not cache the proof
//! that `Expr` or `LogicalPlan` is `Sync`. Repeating the proof takes five seconds per method, which was three quarters
//! of the time to check the SQL crates.

/// Implements an async trait method by forwarding to the type's inherent `async fn` of the same name. Use it inside the
/// trait's `impl`.
#[macro_export]
macro_rules! asynchronous {
    (scan) => {
        $crate::asynchronous!(scan<'s, 't, 'u, 'v>(
            state: &'a dyn Session,
            projection: Option<&'a Vec<usize>>,
            filters: &'a [Expr],
            limit: Option<usize>
        ) -> Arc<dyn ExecutionPlan>);
    };
    (plan_extension) => {
        $crate::asynchronous!(plan_extension<'s, 't, 'u, 'v, 'w, 'x, 'y, 'z>(
            planner: &'a dyn PhysicalPlanner,
            node: &'a dyn UserDefinedLogicalNode,
            logical: &'a [&'a LogicalPlan],
            inputs: &'a [Arc<dyn ExecutionPlan>],
            session: &'a dyn Session,
            context: &'a PhysicalPlanningContext
        ) -> Option<Arc<dyn ExecutionPlan>>);
    };
    // `$lent` are the trait's lifetimes, one for each reference. The empty bounds make them early-bound, as they are in
    // the trait.
    ($method:ident<$($lent:lifetime),+>($($name:ident: $type:ty),+) -> $output:ty) => {
        fn $method<$($lent,)+ 'a>(
            &'a self,
            $($name: $type),+
        ) -> futures::future::BoxFuture<'a, datafusion::common::Result<$output>>
        where
            $($lent:,)+ 'a:,
        {
            Box::pin(self.$method($($name),+))
        }
    };
}
