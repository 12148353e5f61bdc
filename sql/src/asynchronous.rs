//! The async methods of DataFusion's traits, without `#[async_trait]`.
//!
//! That attribute gives a method bounds between its lifetimes. Under such bounds the compiler keeps no proof that `Expr` or
//! `LogicalPlan` is `Sync`, and makes it anew: five seconds a method, which was three quarters of checking this crate.

/// In the `impl` of a trait: its async method of this name is the type's own `async fn` of the same name.
macro_rules! asynchronous {
    (scan) => {
        $crate::asynchronous::asynchronous!(scan<'s, 't, 'u, 'v>(
            state: &'a dyn Session,
            projection: Option<&'a Vec<usize>>,
            filters: &'a [Expr],
            limit: Option<usize>
        ) -> Arc<dyn ExecutionPlan>);
    };
    (plan_extension) => {
        $crate::asynchronous::asynchronous!(plan_extension<'s, 't, 'u, 'v, 'w, 'x, 'y, 'z>(
            planner: &'a dyn PhysicalPlanner,
            node: &'a dyn UserDefinedLogicalNode,
            logical: &'a [&'a LogicalPlan],
            inputs: &'a [Arc<dyn ExecutionPlan>],
            session: &'a dyn Session,
            context: &'a PhysicalPlanningContext
        ) -> Option<Arc<dyn ExecutionPlan>>);
    };
    // `$lent` are the trait's lifetimes, one for each reference. The empty bounds make them count as there.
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

pub(crate) use asynchronous;
